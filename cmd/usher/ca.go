package main

import (
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

func (p *program) caCommand() *cli.Command {
	return &cli.Command{
		Name: "ca", Usage: "show and replace the cluster's certificate authority",
		Subcommands: []*cli.Command{
			{
				Name: "show", Usage: "show the certificate authority and when the nodes' certificates expire",
				Description: "Certificates are valid for 30 days. Nodes renew them automatically after 15 to 24 days. usher cluster ca prints the authority's own certificates.",
				Action:      p.action(exactly(0), (*call).caShow),
			},
			{
				Name: "rotate", Usage: "replace the certificate authority with a new one",
				Description: "Use this if a node that had access to the authority's key may have been compromised. Remove that node " +
					"first. Sessions and commands keep working during the three phases of the rotation: every node starts " +
					"trusting the new authority, gets a certificate from it, and stops trusting the old one. All nodes must be " +
					"up; if one goes down, the rotation waits until it returns or is removed. All join tokens are revoked. " +
					"Clients that connect to doors with --door-tls internal need the new CA certificate (usher cluster ca).",
				Flags:  []cli.Flag{detachFlag(), yesFlag()},
				Action: p.action(exactly(0), (*call).caRotate),
			},
		},
	}
}

func (c *call) caShow() error {
	a, err := invoke(c, c.api.Authority)
	if err != nil {
		return err
	}
	return c.caPrint(a)
}

func (c *call) caPrint(a api.Authority) error {
	return c.printState(a, a.Meta, func(o *printer) {
		if a.Phase != string(fsm.CADone) {
			o.line("%s", caPhase(a))
			o.line("")
		}
		var rows [][]string
		for _, r := range a.Roots {
			does := "trusted"
			if r.Signs {
				does = "signs"
			}
			rows = append(rows, []string{r.Fingerprint[:min(16, len(r.Fingerprint))], does, c.relativeTime(r.From), c.relativeTime(r.Until)})
		}
		o.table([]string{"AUTHORITY", "DOES", "FROM", "UNTIL"}, rows)
		o.line("")
		rows = nil
		for _, m := range a.Members {
			rows = append(rows, []string{m.Node.Name, m.Issuer[:min(16, len(m.Issuer))], c.relativeTime(m.From), c.relativeTime(m.Until)})
		}
		for _, n := range a.Unknown {
			rows = append(rows, []string{n.Name, "", "", ""})
		}
		o.table([]string{"NODE", "CERTIFICATE BY", "FROM", "UNTIL"}, rows)
	})
}

// caPhase describes the progress of a CA rotation.
func caPhase(a api.Authority) string {
	text := map[string]string{
		string(fsm.CAAsked):  "a new authority is being created",
		string(fsm.CATrust):  "phase 1 of 3: the nodes start trusting the new authority",
		string(fsm.CAIssue):  "phase 2 of 3: the nodes get certificates from the new authority",
		string(fsm.CARetire): "phase 3 of 3: the nodes stop trusting the old authority",
		string(fsm.CADone):   "the authority was replaced",
	}[a.Phase]
	if len(a.Waits) == 0 {
		return text
	}
	names := make([]string, len(a.Waits))
	for i, n := range a.Waits {
		names[i] = n.Name
	}
	return text + "; waiting for " + strings.Join(names, ", ")
}

const seeCA = "run usher ca show to see the rotation's progress and which nodes it is waiting for"

func (c *call) caRotate() error {
	if err := c.confirm("replace the cluster's certificate authority"); err != nil {
		return err
	}
	a, err := invoke(c, c.api.RotateCA)
	if err != nil {
		return withNextStep(err, api.Code(fsm.CodeState), seeCA)
	}
	if !c.cli.Bool("detach") {
		err = c.pollUntil(func(g *progress) (bool, error) {
			if a, err = invoke(c, c.api.Authority, api.Stale()); err != nil {
				return false, err
			}
			g.show("%s", caPhase(a))
			return a.Phase == string(fsm.CADone), nil
		})
		if err != nil {
			return explainInterrupt(err, "the rotation continues in the cluster", seeCA)
		}
	}
	return c.caPrint(a)
}
