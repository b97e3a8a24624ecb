package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/lockerd/lockerd/client/admin"
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/spf13/cobra"
)

func (p *program) thawCommand() *cobra.Command {
	return p.newThawCommand("thaw", "freeze", "Thaw processes that lockctl freeze has frozen",
		`  lockctl thaw 17
  lockctl thaw --node n3
  lockctl thaw --all`)
}

func (p *program) fsthawCommand() *cobra.Command {
	return p.newThawCommand("fsthaw", "fsfreeze", "Thaw file systems that lockctl fsfreeze has frozen",
		`  lockctl fsthaw 17
  lockctl fsthaw --node db1
  lockctl fsthaw --all`)
}

func (p *program) newThawCommand(name, action, short, example string) *cobra.Command {
	var node string
	var all bool
	c := &cobra.Command{
		Use:   name + " [ID...|--node NODE|--all]",
		Short: short,
		Long: name + ` ends orders that lockctl ` + action + ` has given: those with the given
numbers, all orders for a node, or all orders. It thaws every node of these
orders, and returns when that is done.

Exit status 0 means that everything stayed frozen on all nodes until now. A
copy made during the freeze is then consistent. The status is 76 if a freeze
had already ended, even on just one node, and 1 if there is no such order.
--node and --all ignore orders that have already ended.`,
		Example: example,
		RunE: func(cmd *cobra.Command, ids []string) error {
			given := 0
			for _, is := range []bool{len(ids) > 0, node != "", all} {
				if is {
					given++
				}
			}
			if given != 1 {
				return errors.New("give either the numbers of orders, as in lockctl orders, or --node or --all")
			}
			requests := []api.ThawRequest{{Node: node, Action: action, All: all}}
			if len(ids) > 0 {
				requests = nil
			}
			for _, s := range ids {
				id, err := strconv.ParseUint(s, 10, 64)
				if err != nil || id == 0 {
					return fmt.Errorf("%q is not the number of an order", s)
				}
				requests = append(requests, api.ThawRequest{ID: id, Action: action})
			}
			if err := p.useAdminSocket(cmd); err != nil {
				return err
			}
			return p.thaw(cmd, requests)
		},
	}
	c.Flags().StringVar(&node, "node", "", "end all orders of this kind for the `node`")
	c.Flags().BoolVar(&all, "all", false, "end all orders of this kind")
	return c
}

// sentOrders is an [api.OrderList] that keeps the fields which this lockctl does not know.
type sentOrders struct {
	Orders []json.RawMessage `json:"orders"`
}

// thaw ends the given orders. If one of them cannot be ended, thaw continues with the others. It
// succeeds only if every order stayed frozen until now. For a user who copies data between freeze and
// thaw, this result is the only evidence that the copy is consistent.
func (p *program) thaw(cmd *cobra.Command, requests []api.ThawRequest) error {
	before, statesErr := p.openStates(cmd.Context())
	ended := []json.RawMessage{}
	var errs []error
	for _, r := range requests {
		var answer json.RawMessage
		some, err := ask(admin.KeepJSON(cmd.Context(), &answer), p, with((*admin.Client).Thaw, r))
		if err != nil {
			errs = append(errs, err)
		}
		for i := range some {
			o := order{OrderInfo: some[i]}
			err := statesErr
			if err == nil {
				err = o.frozenUntilRequest(before[o.ID], r.ID != 0)
			}
			switch {
			case err != nil:
				errs = append(errs, err)
			case !p.json:
				fmt.Fprintf(p.out, "Thawed: order %d on %s\n", o.ID, o.nodes())
			}
		}
		var sent sentOrders
		_ = json.Unmarshal(answer, &sent) // ask has reported a missing or wrong answer
		ended = append(ended, sent.Orders...)
	}
	if p.json {
		if err := p.printJSON(sentOrders{ended}); err != nil {
			return err
		}
	}
	if len(errs) == 0 {
		if len(ended) == 0 {
			return fmt.Errorf("%w: there is no such order", errRefused)
		}
		return nil
	}
	// The returned error decides the exit status. Prefer an error that reports an early thaw, and
	// print the other errors here.
	decisive := max(0, slices.IndexFunc(errs, func(err error) bool { return errors.Is(err, errThawed) }))
	for _, err := range slices.Delete(slices.Clone(errs), decisive, decisive+1) {
		fmt.Fprintf(p.errs, "lockctl: %v\n", err)
	}
	return errs[decisive]
}

// openStates returns the states of the orders that are not closed.
func (p *program) openStates(ctx context.Context) (map[uint64]string, error) {
	all, err := ask(ctx, p, with((*admin.Client).Orders, false))
	if err != nil {
		return nil, err
	}
	states := make(map[uint64]string, len(all))
	for _, o := range all {
		states[o.ID] = o.State
	}
	return states, nil
}

func (p *program) ordersCommand() *cobra.Command {
	var all bool
	c := &cobra.Command{
		Use:   "orders",
		Short: "List the freezes and other orders on the nodes",
		Long: `orders lists the open orders, with the state of each node. An order stays open
until it has ended and all its nodes have thawed.

LEFT is the time until the order's timeout, or - if it has none or has ended.
Until all nodes are frozen, LEFT is the time that they have left to get ready
or to freeze. Each node also counts the timeout itself, from its own freeze.
So a node that froze early may thaw a little before the others.`,
		Example: `  lockctl orders
  lockctl orders --all --json`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			_, err := show(cmd, p, with((*admin.Client).Orders, all), p.printOrders)
			return err
		},
	}
	c.Flags().BoolVar(&all, "all", false, "also list the latest orders that have ended")
	return c
}

func (p *program) printOrders(all []api.OrderInfo) {
	if len(all) == 0 {
		fmt.Fprintln(p.out, "There are no orders.")
		return
	}
	w := p.columns()
	fmt.Fprintln(w, "ORDER\tACTION\tSTATE\tBY\tLEFT\tNODE\tDOES\tWHAT\tTOOK\tREASON")
	for i := range all {
		o := &all[i]
		for j, n := range o.Nodes {
			head := "\t\t\t\t"
			reason := n.Cause
			if j == 0 {
				head = fmt.Sprintf("%d\t%s\t%s\t%s\t%s", o.ID, plain(o.Action), plain(o.State), plain(o.By), timeLeft(o.LeftMS))
				reason = cmp.Or(o.ReasonText, o.Reason, n.Cause)
			}
			fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%v\t%s\n", head, plain(n.Node), plain(n.State), orDash(n.Text),
				time.Duration(n.TookMS)*time.Millisecond, orDash(reason))
		}
	}
	w.Flush()
}
