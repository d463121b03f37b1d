package command

import (
	"context"
	"fmt"
	"net/http"
	"slices"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

// caution prints a caution of the API, unless the command has printed it already. It implements api.ClientConfig.Warn.
func (p *Program) caution(c api.Caution) {
	if !slices.Contains(p.cautioned, c.Text) {
		p.cautioned = append(p.cautioned, c.Text)
		fmt.Fprintln(p.Stderr, "warning: "+output.Printable(c.Text))
	}
}

// Guarded makes a change, and deals with the cautions for which the API refuses it: it prints them, asks once for all, and repeats the
// change. While other nodes are getting files that the change needs, it shows the progress. ctx has no timeout; see Request.
func (c *Call) Guarded[T any](change func(ctx context.Context) (T, error)) (out T, err error) {
	accepted := c.consentOfFlags()
	progress := c.NewProgress()
	defer progress.Done()

	for {
		out, err = change(api.WithConsent(c.Ctx, accepted))
		cautions := api.CautionsOf(err)
		open := slices.DeleteFunc(slices.Clone(cautions), func(x api.Caution) bool { return x.Ask == "" || accepted.Has(x.Kind) })
		pending := slices.IndexFunc(cautions, func(x api.Caution) bool { return x.Kind == api.CodeFilesPending })

		switch {
		case len(open) > 0 && len(c.confirmed) == 0:
			progress.Done()
			if err := c.ask(cautions, open); err != nil {
				return out, err
			}
			for _, x := range open {
				accepted = append(accepted, x.Kind)
			}
		case len(open) == 0 && pending >= 0:
			if !accepted.Has(api.CodeFilesPending) {
				fmt.Fprintln(c.Stderr, "waiting until other nodes have the files; stop any program that keeps writing them on the node; "+
					"usher library status NAME shows other delays, and --abandon-files does not wait")
				accepted = append(accepted, api.CodeFilesPending)
			}
			progress.Show("%s", cautions[pending].Text)
			_ = cadence.Sleep(c.Ctx, c.Poll) // The context is checked below.
		default:
			return out, explainWait(err, accepted)
		}

		if c.Ctx.Err() != nil {
			return out, explainWait(c.Ctx.Err(), accepted)
		}
	}
}

func explainWait(err error, accepted api.Consent) error {
	if !accepted.Has(api.CodeFilesPending) {
		return err
	}
	return ExplainInterrupt(err, "the files are still being copied", "run the command again")
}

// consentOfFlags returns the kinds of cautions that only a flag accepts, and those that the user has confirmed.
func (c *Call) consentOfFlags() api.Consent {
	accepted := slices.Clone(c.confirmed)
	if c.abandonsFiles() {
		accepted = append(accepted, api.CodeFilesStranded)
	}
	if c.CLI.Bool("force") {
		accepted = append(accepted, api.CodeEngineUnreachable)
	}
	return accepted
}

// Confirmed returns a call for a change that the command has shown and asked about itself. It accepts questions and the given kinds of
// cautions, and fails for any other, which neither that answer nor --yes was meant for.
func (c *Call) Confirmed(kinds ...api.Code) *Call {
	own := *c
	own.confirmed = append(api.Consent{api.CodeNeedsConsent}, kinds...)
	return &own
}

// ask prints the cautions of a refused change, and returns an error unless the user accepts the open ones. A script needs --yes only for
// those with api.AskAlways.
func (c *Call) ask(cautions, open []api.Caution) (refusal error) {
	for _, x := range cautions {
		switch {
		case refusal == nil && x.Kind == api.CodeFilesStranded:
			refusal = &api.Problem{Status: http.StatusConflict, Code: x.Kind, Detail: x.Text, Next: x.Next}
		case refusal == nil && x.Kind == api.CodeEngineUnreachable:
			refusal = Failed("nothing was changed; start the engine or correct the command, or add --force to store it anyway", "%s", x.Text)
		case x.Kind == api.CodeEndsPages:
			c.announce(x.Text)
		case x.Kind != api.CodeFilesPending:
			c.caution(x)
		}
	}

	mustConfirm := c.Terminal.In || slices.ContainsFunc(open, func(x api.Caution) bool { return x.Ask == api.AskAlways })
	switch {
	case refusal != nil || !mustConfirm:
		return refusal
	case slices.ContainsFunc(open, func(x api.Caution) bool { return x.Kind == api.CodeWidensAccess }):
		return c.Confirm("this change widens access: apply it anyway")
	}
	return c.Confirm("make this change")
}
