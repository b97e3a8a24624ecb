package main

import (
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/lockerd/lockerd/internal/conn/keys"
)

func (p *program) keygenCommand() *cobra.Command {
	var agent, client, ca, cert, name string
	var anyUser bool
	c := &cobra.Command{
		Use:   "keygen",
		Short: "Print a new cluster key, or derive the key of a lower role or a certificate",
		Long: `keygen prints a new server key. Give the file to every lockerd with --key-file. The nodes then
encrypt their traffic, and accept only nodes that have the key. keygen needs no node.

The server key allows everything. Hosts that need less can get a derived key, from which the
server key cannot be computed. If the file given to --agent or --client has
several keys, keygen derives one from each.

--cert is for clients that cannot use a key, such as the one for Python. It prints one PEM file with
a certificate of the role client, its private key, and the authorities that verify the nodes. The
certificate is valid as long as the nodes have the first key of the given file.`,
		Example: `  lockctl keygen >server.key
  lockctl keygen --agent server.key >agent.key
  lockctl keygen --client server.key >client.key
  lockctl keygen --cert client.key --name ann >client.pem
  lockctl keygen >>server.key      # the first step of a rotation`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			var text string
			switch given := cmd.Flags().Changed; {
			case given("cert"):
				text, err = exportCertificate(cert, name, anyUser)
			case given("name"):
				return errors.New("--name is the name in a certificate: it needs --cert")
			case anyUser:
				return errors.New("--any-user describes a certificate: it needs --cert")
			case given("agent"):
				text, err = fromKeys(agent, deriving(keys.Agent))
			case given("client"):
				text, err = fromKeys(client, deriving(keys.Client))
			case given("ca"):
				if text, err = fromKeys(ca, authorities); err == nil {
					fmt.Fprint(p.out, text)
				}
				return err
			default:
				text = keys.New().Line() + "\n"
			}
			if err == nil {
				p.makeOutputPrivate()
				fmt.Fprint(p.out, text)
			}
			return err
		},
	}
	c.Flags().StringVar(&agent, "agent", "", "print the key for agents, from the key in this `file`")
	c.Flags().StringVar(&client, "client", "", "print the key for clients, from the key in this `file`")
	c.Flags().StringVar(&ca, "ca", "", "print the certificates with which curl checks a node, from the server key in this `file`")
	c.Flags().StringVar(&cert, "cert", "", "print a client's certificate and private key in PEM, from the key in this `file`")
	c.Flags().StringVar(&name, "name", userName(), "with --cert: the user's `name`, for logs and lock rules")
	c.Flags().BoolVar(&anyUser, "any-user", false, "with --cert: let each program state its user, as with a key")
	c.MarkFlagsMutuallyExclusive("name", "any-user")
	c.MarkFlagsMutuallyExclusive("agent", "client", "ca", "cert")
	return c
}

// fromKeys calls f for each key of a file, and joins the results.
func fromKeys(path string, f func(keys.Key) (string, error)) (string, error) {
	if path == "" {
		return "", errors.New("the name of the key file is empty")
	}
	list, err := keys.ReadFile(path)
	if err != nil {
		return "", err
	}
	var all strings.Builder
	for _, k := range list {
		text, err := f(k)
		if err != nil {
			return "", fmt.Errorf("key file %s: %w", path, err)
		}
		all.WriteString(text)
	}
	return all.String(), nil
}

func exportCertificate(path, name string, anyUser bool) (string, error) {
	list, err := keys.ReadFile(path)
	if err != nil {
		return "", err
	}
	if anyUser {
		text, err := keys.ExportForAnyUser(list)
		return string(text), err
	}
	text, err := keys.Export(list, name)
	return string(text), err
}

func deriving(role keys.Role) func(keys.Key) (string, error) {
	return func(k keys.Key) (string, error) {
		lower, err := k.For(role)
		if err != nil {
			return "", err
		}
		return lower.Line() + "\n", nil
	}
}

func authorities(k keys.Key) (string, error) {
	text, err := k.Authorities()
	return string(text), err
}

// makeOutputPrivate sets the mode to 0600 if the standard output is redirected to an empty file. Call
// it before printing a key or a token: a shell usually creates files that all users can read.
func (p *program) makeOutputPrivate() {
	if f, ok := p.out.Writer.(*os.File); ok {
		if info, err := f.Stat(); err == nil && info.Mode().IsRegular() && info.Size() == 0 {
			if err := f.Chmod(0o600); err != nil {
				fmt.Fprintf(p.errs, "lockctl: warning: other users may be able to read the new file: %v\n", err)
			}
		}
	}
}
