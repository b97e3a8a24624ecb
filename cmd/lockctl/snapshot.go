package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/lockerd/lockerd/client/admin"
	"github.com/lockerd/lockerd/cluster/backup"
	"github.com/lockerd/lockerd/cmd/internal/columns"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/settings/getopt"
)

func (p *program) snapshotCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "snapshot",
		Short: "Save a backup of the lock table, look at one, or restore one",
		Args:  knownCommand,
		RunE: func(*cobra.Command, []string) error {
			return errors.New("snapshot needs a command: save, inspect or restore")
		},
	}
	c.AddCommand(p.saveCommand(), p.inspectCommand(), p.restoreCommand())
	return c
}

// The file that lockctl snapshot save writes has a checksum, and only its owner can read it. A killed save leaves no
// backup, but may leave a file whose name begins with ".tmp-".
func (p *program) saveCommand() *cobra.Command {
	var stale bool
	c := &cobra.Command{
		Use:   "save FILE",
		Short: "Write a backup of the lock table to a file",
		Long: `save asks a node for a consistent copy of the lock table, checks it, and writes it to FILE.
FILE is replaced only by a complete backup. With - for FILE, the backup goes to the standard
output. The cluster keeps serving meanwhile. Only administrators can save.`,
		Example: `  lockctl snapshot save /backup/locks.backup`,
		Args:    oneFile,
		RunE: func(cmd *cobra.Command, args []string) error {
			if args[0] == "-" && columns.TerminalWidth(p.out.Writer) > 0 {
				return errors.New("a backup is not text: give a file, or redirect the output")
			}
			if info, err := os.Stat(args[0]); err == nil && !info.Mode().IsRegular() && args[0] != "-" {
				return fmt.Errorf("%s is not a regular file: give the name of a file, or - for the standard output", plain(args[0]))
			}
			in := sameCluster
			if stale {
				in = sameNode // --stale asks for the table of one particular server
			}
			p.findAdminSocket(cmd, in)
			h, table, err := p.download(cmd.Context(), stale)
			if err != nil {
				return err
			}
			p.warnOfFlaw(table)
			if args[0] == "-" {
				return backup.Write(p.out, h, table.Snapshot())
			}
			if err := backup.Save(args[0], h, table.Snapshot()); err != nil {
				return fmt.Errorf("%w: %w", getopt.ErrOutput, err)
			}
			return p.printBackup(h, table)
		},
	}
	c.Flags().BoolVar(&stale, "stale", false, "save this server's copy of the table, even if it is out of date because there is no leader")
	return c
}

func oneFile(cmd *cobra.Command, args []string) error {
	if len(args) != 1 || args[0] == "" {
		return fmt.Errorf("%s needs the name of one file", cmd.Name())
	}
	return nil
}

// download gets a backup from the node. --timeout limits each wait for data, not the whole download.
func (p *program) download(ctx context.Context, stale bool) (backup.Header, *fsm.Machine, error) {
	body, err := ask(ctx, p, with((*admin.Client).Snapshot, stale))
	if err != nil {
		return backup.Header{}, nil, adviseServer(err, stale)
	}
	defer body.Close()
	h, table, err := backup.Read(body)
	if err != nil && !errors.Is(err, errNoAnswer) {
		err = fmt.Errorf("%w from %s: %w", errNoAnswer, p.where(), cmp.Or(context.Cause(ctx), err))
	}
	return h, table, err
}

// load reads a backup from a file, or from the standard input.
func load(path string) (h backup.Header, table *fsm.Machine, err error) {
	if path == "-" {
		h, table, err = backup.Read(os.Stdin)
	} else {
		h, table, err = backup.Load(path)
	}
	return h, table, refusal(err)
}

func (p *program) inspectCommand() *cobra.Command {
	var holds bool
	c := &cobra.Command{
		Use:   "inspect FILE",
		Short: "Check a backup, and show its contents",
		Long: `inspect checks the checksum of a backup and the table in it, and shows its contents. It needs
no node. The exit status is 1 if the backup cannot be restored.`,
		Args: oneFile,
		RunE: func(_ *cobra.Command, args []string) error {
			h, table, err := load(args[0])
			if err != nil {
				return err
			}
			p.warnOfFlaw(table)
			switch {
			case !holds:
				return p.printBackup(h, table)
			case p.json:
				return p.printJSON(backup.Locks(table))
			}
			p.printTable(backup.Locks(table), notHeld)
			return nil
		},
	}
	c.Flags().BoolVar(&holds, "locks", false, "list the holds and waiters, like lockctl locks")
	return c
}

func (p *program) warnOfFlaw(table *fsm.Machine) {
	if flaw := table.Flaw(); flaw != nil {
		fmt.Fprintf(p.errs, "lockctl: warning: the table can be used, but breaks one of its rules; please report this bug: %s\n", plain(flaw.Error()))
	}
}

// printBackup prints a summary of a backup.
func (p *program) printBackup(h backup.Header, table *fsm.Machine) error {
	c := table.Counts()
	digest := fmt.Sprintf("%016x", table.Snapshot().HoldsDigest())
	if p.json {
		return p.printJSON(struct {
			backup.Header
			Holds  int          `json:"holds"`
			Waits  int          `json:"waits"`
			Pauses int          `json:"pauses"`
			Fence  schema.Fence `json:"fence"`
			Digest string       `json:"holds_digest"`
		}{h, c.Holds, c.Waits, len(table.Pauses()), c.Fence, digest})
	}
	w := p.wideColumns()
	fmt.Fprintf(w, "Cluster\t%s\n", plain(h.Cluster))
	fmt.Fprintf(w, "Saved\t%s, by %s (%s)\n", timeAndAge(h.Time), orDash(h.Node), orDash(h.Version))
	if h.Stale {
		fmt.Fprintln(w, "Stale\tyes: the table may be older than the time of saving")
	}
	fmt.Fprintf(w, "Table\t%d holds, %d waiting, %d grant stops and drains; last fence %d\n", c.Holds, c.Waits, len(table.Pauses()), c.Fence)
	fmt.Fprintf(w, "Digest\t%s of the holds\n", digest)
	return w.Flush()
}

func timeAndAge(t time.Time) string {
	if t.IsZero() {
		return "at an unknown time"
	}
	date, age := t.Local().Format("2006-01-02 15:04:05 MST"), time.Since(t).Round(time.Second)
	if age < 0 {
		return fmt.Sprintf("%s (%v in the future: a clock is wrong, so the age is not known)", date, -age)
	}
	return fmt.Sprintf("%s (%v ago)", date, age)
}
