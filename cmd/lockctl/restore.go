package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/lockerd/lockerd/cluster/backup"
	"github.com/lockerd/lockerd/internal/settings/getopt"
)

// newCluster contains the options of restore and recover, which both prepare a data directory for a
// new cluster.
type newCluster struct {
	dir    string
	settle getopt.Seconds
}

func (n *newCluster) addFlags(c *cobra.Command, dirHelp string) {
	n.settle = getopt.Seconds(backup.DefaultSettle)
	c.Flags().StringVar(&n.dir, "data-dir", "", dirHelp)
	c.Flags().Var(&n.settle, "settle", "how long the new cluster grants nothing, so that jobs can learn that their locks are lost")
	c.PreRunE = func(*cobra.Command, []string) error {
		switch {
		case n.dir == "":
			return errors.New("--data-dir is missing: give the data directory of lockerd")
		case time.Duration(n.settle) > backup.MaxSettle:
			return fmt.Errorf("--settle can be at most %v", backup.MaxSettle)
		}
		return nil
	}
}

// becomeOwner switches from root to the user who owns the data directory, for two reasons. lockerd
// runs as that user, and could not read files that root has written. And if lockctl stayed root, that
// user could trick it into following a symbolic link.
func (n *newCluster) becomeOwner() error {
	var st syscall.Stat_t
	if os.Geteuid() != 0 || syscall.Stat(n.dir, &st) != nil || st.Uid == 0 {
		return nil
	}
	if err := errors.Join(syscall.Setgroups(nil), syscall.Setgid(int(st.Gid)), syscall.Setuid(int(st.Uid))); err != nil {
		return fmt.Errorf("become user %d, who owns %s: %w", st.Uid, n.dir, err)
	}
	return nil
}

func (n *newCluster) nextSteps() string {
	return fmt.Sprintf(`Now start lockerd with --data-dir %s. It creates a new cluster of one server,
which grants nothing for %v. Then start the other servers with empty data directories.
`, plain(n.dir), time.Duration(n.settle))
}

func refusal(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%w: %w", errRefused, err)
}

func (p *program) restoreCommand() *cobra.Command {
	var n newCluster
	c := &cobra.Command{
		Use:   "restore FILE --data-dir DIRECTORY",
		Short: "Prepare a new cluster that begins with a backup",
		Long: `restore puts a backup into an empty data directory. At its next start, lockerd creates a new
cluster from it, which other servers can join. Stop all servers of the old cluster first.

The new cluster has the holds of the backup, but not the holds that were granted later. So it grants
nothing at first (--settle). In that time, the jobs that have lost their holds learn of the loss,
and end. The new cluster's fences are higher than all fences of the old cluster.

If a server still has its data, prefer lockctl recover: that data is usually newer than a backup.`,
		Example: `  lockctl snapshot restore /backup/locks.backup --data-dir /var/lib/lockerd`,
		Args:    oneFile,
		RunE: func(_ *cobra.Command, args []string) error {
			h, table, err := load(args[0])
			if err != nil {
				return err
			}
			p.warnOfFlaw(table)
			if err = n.becomeOwner(); err == nil {
				err = backup.Restore(n.dir, h, table.Snapshot(), time.Duration(n.settle))
			}
			if err != nil {
				return refusal(err)
			}
			err = p.printBackup(h, table)
			p.tellUndoneRevocations(table, h.Time)
			p.say("\nRestored. %s", n.nextSteps())
			return err
		},
	}
	n.addFlags(c, "empty or new data `directory` for the first server of the new cluster")
	return c
}

func (p *program) recoverCommand() *cobra.Command {
	var n newCluster
	var yes bool
	var before uint64
	c := &cobra.Command{
		Use:   "recover --data-dir DIRECTORY",
		Short: "Continue with one server after the majority is lost for good",
		Long: `recover turns the data of one stopped server into a new cluster, which other servers can join.
Use it only if a majority of the servers will never come back with their data. First stop all
running servers. If several servers have their data, run recover on each and answer no, to see
its last log entry. Choose the server with the highest term; if terms are equal, the highest entry.

The new cluster may lack the last grants before the loss, so it grants nothing at first
(--settle). In that time, the jobs that have lost their holds learn of the loss, and end. The new
cluster's fences are higher than all fences of the old cluster. Agents join the new cluster by
themselves.

If all servers crash at one log entry, the last line of their log names it. With --before, the new
cluster lacks that entry and all later ones. First end the client that has sent it, and stop the
node through which it came: both would send it again.`,
		Example: `  lockctl recover --data-dir /var/lib/lockerd`,
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if before == 0 && cmd.Flags().Changed("before") {
				return errors.New("--before needs the number of a log entry, from 1 on")
			}
			if err := n.becomeOwner(); err != nil {
				return refusal(err)
			}
			s, err := backup.OpenSurvivor(n.dir, before)
			if err != nil {
				return refusal(err)
			}
			defer s.Close()
			p.say(recoverWarning, orDash(s.Header.Node), s.Term, s.Index, timeAndAge(s.Header.Time), s.Table.Counts().Holds, orDash(strings.Join(s.Others, ", ")))
			if s.Omitted > 0 {
				p.say("The entries %d to %d are left out. Compare the first number with the last line of lockerd's log:\n"+
					"if the servers got past that entry, running jobs lose the locks that were granted from there on.\n\n", before, s.Index)
			}
			p.warnOfFlaw(s.Table)
			for _, dir := range s.Skipped {
				fmt.Fprintf(p.errs, "lockctl: warning: the newer snapshot %s is damaged, so the table lacks its last changes; prefer another server or a recent backup\n", plain(dir))
			}
			if !yes {
				if err := p.confirm(cmd.Context(), cmd.InOrStdin()); err != nil {
					return err
				}
			}
			if err := s.Recover(time.Duration(n.settle)); err != nil {
				return refusal(err)
			}
			p.tellUndoneRevocations(s.Table, s.Header.Time)
			p.say("\nRecovered. %s", n.nextSteps())
			if p.json {
				return p.printBackup(s.Header, s.Table)
			}
			return nil
		},
	}
	n.addFlags(c, "data `directory` of the stopped server")
	c.Flags().Uint64Var(&before, "before", 0, "leave out this log `entry` and all later ones")
	c.Flags().BoolVar(&yes, "yes", false, "do not ask for confirmation")
	return c
}

const recoverWarning = `Server  %s
Log     term %d, entry %d, made %s
Table   %d holds
Others  %s

The other servers may have later entries. Locks that those entries granted are lost,
and locks that they released are held again. Waiters must ask again.
None of the other servers may ever start with its old data: two clusters would grant
the same locks.

`

// confirm asks the user, and returns an error unless the answer is yes.
func (p *program) confirm(ctx context.Context, in io.Reader) error {
	fmt.Fprint(p.errs, "Continue with this server alone? Type yes: ")
	answer := make(chan string, 1)
	go func() { // if a signal comes first, this goroutine stays blocked until lockctl exits
		line, _ := bufio.NewReader(io.LimitReader(in, 1024)).ReadString('\n')
		answer <- line
	}()
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case line := <-answer:
		if !strings.HasSuffix(line, "\n") {
			fmt.Fprintln(p.errs)
		}
		if !strings.EqualFold(strings.TrimSpace(strings.TrimPrefix(line, "\ufeff")), "yes") {
			return fmt.Errorf("%w: the answer was not yes, so nothing was changed (scripts can give --yes)", errRefused)
		}
		return nil
	}
}

// say prints text for people. With --json it uses the standard error, so the output stays JSON.
func (p *program) say(format string, args ...any) {
	var to io.Writer = p.out
	if p.json {
		to = p.errs
	}
	fmt.Fprintf(to, format, args...)
}
