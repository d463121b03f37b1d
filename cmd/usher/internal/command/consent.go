package command

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

// caution prints a caution of the API, unless the command has printed it already. It implements api.ClientConfig.Warn.
func (p *Program) caution(c api.Caution) {
	if !slices.Contains(p.cautioned, c.Text) {
		p.cautioned = append(p.cautioned, c.Text)
		fmt.Fprintln(p.Stderr, "warning: "+output.Printable(c.Text))
	}
}

// RequestGuarded makes a change about which the API may have questions. It prints them, and asks once for all. Without a terminal, --yes is
// required only for lockouts and for wider access as a side effect, so that scripts can still change the settings that they name.
func RequestGuarded[T any](c *Call, write func(context.Context, api.Option) (T, error)) (T, error) {
	send := func(options ...api.Option) (T, error) {
		return Request(c, func(ctx context.Context) (T, error) { return write(ctx, api.Options(options...)) })
	}

	out, err := send(api.Widen(api.WidenNever), api.WithQuestions())
	p, ok := errors.AsType[*api.Problem](err)
	if !ok || p.Widens == nil && p.Code != api.CodeNeedsConsent {
		return out, err
	}

	mustConfirm := c.Terminal.In
	question, widen := "make this change", api.WidenNever
	for _, w := range *cmp.Or(p.Widens, &[]api.Widening{}) {
		c.Warn("%s", w.Text)
		mustConfirm = mustConfirm || !w.Named
		question, widen = "this change widens access: apply it anyway", api.WidenAllow
	}
	for _, caution := range *cmp.Or(p.Cautions, &[]api.Caution{}) {
		c.caution(caution)
		mustConfirm = mustConfirm || caution.Ask == api.AskAlways
	}

	if mustConfirm {
		if err := c.Confirm("%s", question); err != nil {
			return out, err
		}
	}
	return send(api.Widen(widen))
}
