package main

import (
	"context"
	"fmt"
	"net"
	"os"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/lockerd/lockerd/cmd/lockctl/internal/consoleproxy"
)

// tokenWait is how long the console waits at its start for the check of its token.
const tokenWait = 2 * time.Second

func (p *program) consoleCommand() *cobra.Command {
	var port int
	var noBrowser bool
	c := &cobra.Command{
		Use:   "console",
		Short: "Open the cluster's console in your browser",
		Long: `console serves the web console on a loopback port of this host, until you press Ctrl-C. It prints the
address, and opens it with $BROWSER, or else with the browser of your desktop.

The pages have the rights of your key or token. Only you and root can use the port, and only with the
whole address, which is new at each start.`,
		Example: `  lockctl console
  lockctl console --token-file admin.token
  ssh -t -L 8755:127.0.0.1:8755 login1 lockctl console --port 8755`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if port < 0 || port > 65535 {
				return fmt.Errorf("--port wants a number up to 65535, not %d", port)
			}
			p.findAdminSocket(cmd, sameNode)
			return p.serveConsole(cmd.Context(), port, !noBrowser)
		},
	}
	c.Flags().IntVar(&port, "port", 0, "listen on the port with this `number`; by default, on any free one")
	c.Flags().BoolVar(&noBrowser, "no-browser", false, "only print the address")
	return c
}

func (p *program) serveConsole(ctx context.Context, port int, openBrowser bool) error {
	node, err := p.client()
	if err != nil {
		return err
	}
	_, err = node.Status(ctx) // a wrong key or address is reported here, and not in the browser
	if err != nil {
		return err
	}
	checking, cancel := context.WithTimeout(ctx, tokenWait)
	defer cancel()
	refusal := consoleproxy.TokenRefusal(checking, node) // the status may be open to everybody
	if refusal != "" {
		return fmt.Errorf("%w: %s", errRefused, plain(refusal))
	}
	ln, err := net.Listen("tcp", fmt.Sprint("127.0.0.1:", port))
	if err != nil {
		return fmt.Errorf("%w: %w; give another --port, or none", errRefused, err)
	}
	defer ln.Close()
	server, path := consoleproxy.New(node, consoleUsers())
	defer server.Close()
	address := "http://" + ln.Addr().String() + path
	if p.json {
		err = p.printJSON(map[string]string{"url": address})
	} else {
		_, err = fmt.Fprintln(p.out, address)
	}
	if err != nil {
		return err
	}
	fmt.Fprintln(p.errs, "lockctl: the console is at this address until you press Ctrl-C")

	served, browsed := make(chan error, 1), make(chan error, 1)
	go func() { served <- server.Serve(ln) }()
	if openBrowser {
		go func() { browsed <- browse(address) }() // the browser may outlive lockctl
	}
	for {
		select {
		case <-ctx.Done():
			return nil
		case err := <-served:
			return fmt.Errorf("%w: cannot serve the console: %w", errRefused, err)
		case err := <-browsed:
			if err != nil {
				fmt.Fprintf(p.errs, "lockctl: cannot start a browser: %v; open the address yourself\n", err)
			}
		}
	}
}

func browse(address string) error {
	browser, err := consoleproxy.Browser(address)
	if browser == nil {
		return err
	}
	return browser.Run()
}

// consoleUsers returns the users whose browsers may connect. Under sudo, the browser belongs to the
// user who has called sudo.
func consoleUsers() []uint32 {
	users := []uint32{0, uint32(os.Geteuid())}
	caller, err := strconv.ParseUint(os.Getenv("SUDO_UID"), 10, 32)
	if err == nil && os.Geteuid() == 0 {
		users = append(users, uint32(caller))
	}
	return users
}
