package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/ushercluster/usher/agent/api"
)

// callGuarded makes a change that might give more users access. If the API reports that it would, callGuarded prints the effects
// and asks for confirmation. Without a terminal, --yes is required only for side effects, so that scripts can still change the
// settings that they name explicitly.
func callGuarded[T any](c *call, write func(context.Context, api.Option) (T, error)) (T, error) {
	send := func(consent string) (T, error) {
		return callAPI(c, func(ctx context.Context) (T, error) { return write(ctx, api.Widen(consent)) })
	}
	out, err := send(api.WidenNever)
	p, ok := errors.AsType[*api.Problem](err)
	if !ok || p.Code != api.CodeWidensAccess || p.Widens == nil {
		return out, err
	}
	mustConfirm := c.terminal.in
	for _, w := range *p.Widens {
		fmt.Fprintln(c.stderr, "warning: "+printable(w.Text))
		mustConfirm = mustConfirm || !w.Named
	}
	if mustConfirm {
		if err := c.confirm("this change widens access: apply it anyway"); err != nil {
			return out, err
		}
	}
	return send(api.WidenAllow)
}
