// Command lockctl shows and administers a lock cluster, over a node's HTTP port or admin socket.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/lockerd/lockerd/client/admin"
	"github.com/lockerd/lockerd/freezer/checkpoint"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/host/account"
	"github.com/lockerd/lockerd/internal/job"
	"github.com/lockerd/lockerd/internal/product"
	"github.com/lockerd/lockerd/internal/settings/clientconfig"
	"github.com/lockerd/lockerd/internal/settings/flaghelp"
	"github.com/lockerd/lockerd/internal/settings/getopt"
	"github.com/lockerd/lockerd/internal/settings/local"
	"github.com/lockerd/lockerd/internal/settings/timespan"
)

// Exit codes besides those of package getopt. 69 is from sysexits(3).
const (
	exitOK        = 0
	exitRefused   = 1
	exitNoAnswer  = 69
	exitBusy      = 75
	exitThawed    = 76
	exitReplaced  = 80
	exitCancelled = 81
)

// These errors decide the exit status. lockctl's own errors wrap them too: errRefused also means that
// there was nothing to do.
var (
	errRefused  = admin.ErrRefused
	errNoAnswer = admin.ErrNoAnswer
	errThawed   = admin.ErrThawed
)

// exitStatus is an error that makes lockctl exit with this status and print no message. For example,
// it passes on the status of the command that lockctl has run.
type exitStatus int

func (s exitStatus) Error() string { return fmt.Sprintf("exit status %d", int(s)) }

// interrupted is the error for a signal that has interrupted lockctl's wait for an answer, or has
// ended the command that lockctl ran.
type interrupted struct{ syscall.Signal }

func (i interrupted) Error() string { return i.String() }

// startError says why the command could not be run.
type startError struct{ error }

func main() {
	_ = timespan.UseTZ() // the commands that read times report the error
	job.AtGate()
	checkpoint.AtStage()
	ctx, cancel := context.WithCancelCause(context.Background())
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
	go func() { cancel(interrupted{(<-signals).(syscall.Signal)}) }()
	os.Exit(run(ctx, os.Args[1:], os.Stdout, os.Stderr))
}

// run is the program. It returns its exit code.
func run(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	out := &getopt.Output{Writer: stdout}
	p := &program{out: out, errs: stderr}
	root := newRoot(p)
	defer p.superviseConfig(ctx)()
	root.SetArgs(args)
	root.SetOut(out)
	root.SetErr(stderr)
	err := root.ExecuteContext(ctx)
	if err == nil {
		err = out.Err
	}
	if err == nil {
		return exitOK
	}
	var status exitStatus
	if errors.As(err, &status) {
		return int(status)
	}
	var stopped interrupted
	if errors.As(err, &stopped) {
		if stopped.Signal == syscall.SIGINT && job.HasTerminal() {
			job.Interrupt()
		}
		return 128 + int(stopped.Signal)
	}
	if errors.Is(err, admin.ErrNotSent) && errors.Is(err, errNoAnswer) && p.socket == "" {
		err = fmt.Errorf("%w (give another node's HTTP port with --addr; lockerd --http opens it to other hosts)", err)
	}
	fmt.Fprintf(stderr, "lockctl: %s\n", getopt.Printable(p.demotion.explain(err).Error()))
	var start startError
	switch {
	case errors.As(err, &start):
		return job.StartCode(start.error)
	case errors.Is(err, errThawed):
		return exitThawed
	case errors.Is(err, locker.ErrReplaced):
		return exitReplaced
	case errors.Is(err, locker.ErrCancelled):
		return exitCancelled
	case errors.Is(err, errRefused), errors.Is(err, admin.ErrStillHeld):
		return exitRefused
	case errors.Is(err, errNoAnswer):
		return exitNoAnswer
	case errors.Is(err, getopt.ErrOutput):
		return getopt.ExitOutput
	}
	return getopt.ExitUsage // all other errors are wrong options or arguments
}

// program contains the state and the options that all commands share.
type program struct {
	out     *getopt.Output
	errs    io.Writer // standard error, for warnings and notes
	addr    string    // value of --addr
	clients sync.Map  // *admin.Client by socket: see clientAt
	admin   string    // value of --admin; a command that uses it copies it to socket
	socket  string    // if set, used instead of addr
	user    string    // see actAsOwner
	timeout time.Duration
	json    bool
	wide    bool
	local   bool
	credentials

	demotion demotion // see chooseAdminSocket
}

func newRoot(p *program) *cobra.Command {
	root := &cobra.Command{
		Use:               "lockctl",
		Short:             "Show and administer a lock cluster",
		Long:              helpStart,
		Example:           helpExamples,
		Version:           product.Version,
		SilenceErrors:     true,
		SilenceUsage:      true,
		Args:              knownCommand,
		CompletionOptions: cobra.CompletionOptions{HiddenDefaultCmd: true},
		RunE: func(*cobra.Command, []string) error {
			return errors.New("no command was given; see lockctl --help")
		},
	}
	root.SetFlagErrorFunc(flagError)
	root.SetVersionTemplate("Version: {{.Version}}\n")
	f := root.PersistentFlags()
	f.StringVar(&p.addr, "addr", "", "HTTP `addresses` of nodes, HOST or HOST:PORT, with commas between them")
	f.StringVar(&p.admin, "admin", adminSocket(os.Geteuid(), os.Getenv), "admin `socket` of a node on this host; $LOCKERD_ADMIN sets the default")
	f.BoolVar(&p.local, "local", false, "ask the server of lockersh --local, and start it if needed; no effect if client.toml or IPCLOCKER_HOST names servers")
	f.StringVar(&p.keyFile, "key-file", "", "`file` with the cluster's key; default $IPCLOCKER_KEY_FILE")
	f.StringVar(&p.tokenFile, "token-file", "", "`file` with a token; default: the token in $LOCKERD_TOKEN")
	f.DurationVar(&p.timeout, "timeout", admin.DefaultTimeout, "longest `time` to wait for an answer")
	f.BoolVar(&p.json, "json", false, "print JSON, for programs")
	f.BoolVar(&p.wide, "wide", false, "do not shorten names to make tables fit the terminal")
	root.PersistentPreRunE = func(cmd *cobra.Command, _ []string) error {
		given := cmd.Flags().Changed
		if given("admin") {
			p.socket = p.admin
		}
		filters := cmd.Name() == "locks" || cmd.Name() == "watch" // for these commands, an empty --lock selects all locks
		if given("lock") && !filters && cmd.Flags().Lookup("lock").Value.String() == "" {
			return errors.New("--lock: the name of the lock is empty")
		}
		if err := getopt.RefuseEmpty(cmd.Flags(), "by", "lock", "reason"); err != nil {
			return err
		}
		if err := timespan.UseTZ(); err != nil && cmd.Flags().Lookup("since") != nil {
			fmt.Fprintln(p.errs, "lockctl:", err)
		}
		if p.local {
			return p.useLocalServer(cmd)
		}
		return nil
	}
	p.addCommands(root)
	p.addCompletions(root)
	addHelpEnd(root)
	getopt.Decimal(root)
	flaghelp.UseIn(root)
	return root
}

// useLocalServer acts as if --admin named the socket of the user's local server. As in lockersh, a
// configured cluster wins, so that scripts can move to a cluster unchanged.
func (p *program) useLocalServer(cmd *cobra.Command) (err error) {
	if config, err := clientconfig.Load(); err != nil || len(config.Servers) > 0 {
		return err
	}
	if cmd.Flags().Changed("addr") || cmd.Flags().Changed("admin") {
		return errors.New("--local cannot be used with --addr or --admin")
	}
	if p.socket, err = local.Admin(cmd.Context()); err != nil {
		return fmt.Errorf("%w from the local server: %w", errNoAnswer, err)
	}
	return cmd.Flags().Set("admin", p.socket)
}

// userAtHost returns user@host, the default of --by when a lock is broken.
func userAtHost() string {
	host, err := os.Hostname()
	if err != nil {
		return account.Name()
	}
	return account.Name() + "@" + host
}

func userName() string {
	return account.Login()
}
