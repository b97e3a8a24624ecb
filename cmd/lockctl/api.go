package main

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/lockerd/lockerd/client/admin"
	"github.com/lockerd/lockerd/internal/settings/getopt"
)

// A question is a call of the admin client, such as (*admin.Client).Status.
type question[T any] func(*admin.Client, context.Context) (T, error)

// with makes a question from a method that has an argument.
func with[A, T any](method func(*admin.Client, context.Context, A) (T, error), arg A) question[T] {
	return func(c *admin.Client, ctx context.Context) (T, error) { return method(c, ctx, arg) }
}

func ask[T any](ctx context.Context, p *program, q question[T]) (v T, err error) {
	c, err := p.client()
	if err != nil {
		return v, err
	}
	return q(c, ctx)
}

// show asks, and prints the answer, which it also returns. With --json it prints the node's JSON,
// indented. Otherwise it calls the function text to print the answer.
func show[T any](cmd *cobra.Command, p *program, q question[T], text func(T)) (T, error) {
	var answer json.RawMessage
	v, err := ask(admin.KeepJSON(cmd.Context(), &answer), p, q)
	switch {
	case err != nil:
	case p.json:
		err = p.printJSON(answer)
	default:
		text(v)
	}
	return v, err
}

func (p *program) printJSON(v any) error {
	text, err := json.MarshalIndent(v, "", "  ")
	if err == nil {
		_, err = fmt.Fprintln(p.out, getopt.EscapeJSON(text))
	}
	return err
}
