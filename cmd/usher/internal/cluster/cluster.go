// Package cluster implements the commands that operate a running cluster: its status, nodes, settings, warnings and audit log.
package cluster

import (
	"fmt"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/transport"
)

// StatusCommands returns the commands that give a first view of the cluster.
func StatusCommands(p *command.Program) []*cli.Command {
	return []*cli.Command{
		{
			Name: "members", Usage: "list or watch the nodes; the same as usher node list", Flags: listFlags(),
			Action: p.Action(command.Exactly(0), nodeList),
		},
		statusCommand(p),
	}
}

// Commands returns the commands that operate a cluster.
func Commands(p *command.Program) []*cli.Command {
	return []*cli.Command{
		consoleCommand(p), warningCommand(p), nodeCommand(p),
		settingCommand(p), auditCommand(p), centralCommand(p), clusterCommand(p), caCommand(p),
	}
}

func clusterCommand(p *command.Program) *cli.Command {
	return &cli.Command{
		Name: "cluster", Usage: "export or apply the configuration, rename the cluster, or print its CA",
		Subcommands: []*cli.Command{
			exportCommand(p), applyCommand(p),
			{
				Name: "ca", Usage: "print the cluster's CA certificates (PEM)",
				Description: "Install these on load balancers and other machines that must trust doors with --door-tls internal. The " +
					"CA can certify only IP addresses and names in its own domain: door.CLUSTER-ID.usher for all doors, and " +
					"NODE.door.CLUSTER-ID.usher for each one. It cannot certify other host names, so trusting it does not " +
					"affect other sites.\n\nWith --doors, it prints the roots that browsers need for private host names instead.",
				Flags:  []cli.Flag{command.BoolFlag("doors", "print the roots of the private CAs that certify the doors' host names")},
				Action: p.Action(command.Exactly(0), clusterCA),
			},
			certificateCommand(p),
			{
				Name: "rename", Usage: "rename the cluster", ArgsUsage: "NAME",
				Description: "The name is only a label; nothing else changes.",
				Action:      p.Action(command.Exactly(1), clusterRename),
			},
		},
	}
}

func clusterRename(c *command.Call) error {
	row, err := c.InvokeWith(c.API.RenameCluster, c.Arg(0))
	if err != nil {
		return err
	}
	return c.Print(row, func(o *output.Printer) { o.Line("the cluster is now named %s", row.Name) })
}

// authority is what cluster ca prints as JSON.
type authority struct {
	Cluster      string   `json:"cluster"`   // UUID
	DoorName     string   `json:"door_name"` // the host name that every door's certificate contains
	Fingerprints []string `json:"fingerprints"`
	Authorities  []string `json:"authorities"` // PEM
}

func clusterCA(c *command.Call) error {
	if c.CLI.Bool("doors") {
		return privateRoots(c)
	}
	row, err := c.Invoke(c.API.Cluster)
	if err != nil {
		return err
	}
	out := authority{row.ID, transport.DoorName(row.ID), row.Fingerprints, row.Authorities}
	return c.Print(out, func(o *output.Printer) {
		for _, text := range row.Authorities {
			printPEM(o, text)
		}
	})
}

// printPEM prints each line separately, because Printer.Line replaces line breaks in its arguments.
func printPEM(o *output.Printer, text string) {
	for line := range strings.Lines(strings.TrimSpace(text)) {
		o.Line("%s", strings.TrimRight(line, "\r\n"))
	}
}

func centralCommand(p *command.Program) *cli.Command {
	return &cli.Command{
		Name: "central", Usage: "show or change which node is central",
		Subcommands: []*cli.Command{
			{Name: "show", Usage: "show which node is central, and how each voter keeps up", Action: p.Action(command.Exactly(0), centralShow)},
			{
				Name: "move", Usage: "move the central role to another voter", ArgsUsage: "[NODE]",
				Description: "If you omit NODE, the cluster chooses one. Sessions are not affected.",
				Action:      p.Action(command.Between(0, 1), centralMove),
			},
		},
	}
}

func centralShow(c *command.Call) error {
	r, err := c.Invoke(c.API.Central)
	if err != nil {
		return err
	}
	return c.PrintState(r, r.Meta, func(o *output.Printer) {
		o.Facts("central", output.RefName(r.Node, "none"), "term", fmt.Sprint(r.Term))
		if r.Voters != nil {
			o.Line("")
			printVoters(o, *r.Voters)
		}
	})
}

func printVoters(o *output.Printer, all []api.Voter) {
	var rows [][]string
	for _, v := range all {
		contact, lag := "", ""
		if v.LastContact != nil {
			contact = v.LastContact.String() + " ago"
		}
		if v.Lag != nil {
			lag = fmt.Sprint(*v.Lag)
		}
		rows = append(rows, []string{v.Name, statusText(v.Status), contact, lag, output.NodeNames(v.CannotReach, ", ")})
	}
	o.Table([]string{"VOTER", "STATUS", "LAST CONTACT", "LAG", "CANNOT REACH"}, rows)
}

func centralMove(c *command.Call) error {
	g := c.NewProgress()
	defer g.Done()
	g.Show("moving the central role")
	r, err := c.InvokeWith(c.API.MoveCentral, c.Arg(0))
	if err != nil {
		return command.ExplainInterrupt(err, "the central role may still move", "usher central show")
	}
	g.Done()
	return c.Print(r, func(o *output.Printer) { o.Line("%s is central", output.RefName(r.Node, "no node")) })
}

func caCommand(p *command.Program) *cli.Command {
	return &cli.Command{
		Name: "ca", Usage: "show and replace the cluster's certificate authority",
		Subcommands: []*cli.Command{
			{
				Name: "show", Usage: "show the certificate authority and when the nodes' certificates expire",
				Description: "Certificates are valid for 30 days. Nodes renew them automatically after 15 to 24 days. usher cluster ca " +
					"prints the authority's own certificates.",
				Action: p.Action(command.Exactly(0), caShow),
			},
			{
				Name: "rotate", Usage: "replace the certificate authority with a new one",
				Description: "Use this if a node that had access to the authority's key may have been compromised. Remove that node " +
					"first. Sessions and commands keep working during the three phases of the rotation: every node starts " +
					"trusting the new authority, gets a certificate from it, and stops trusting the old one. All nodes must be " +
					"up; if one goes down, the rotation waits until it returns or is removed. All join tokens are revoked. " +
					"So is the cluster secret: change it on all nodes, then run usher setting unset cluster.accept_secret. " +
					"Clients that connect to doors with --door-tls internal need the new CA certificate (usher cluster ca).\n\n" +
					"With --doors, it replaces the private CAs of the doors' host names instead. It prints the new roots, and switches " +
					"to them when you confirm. If you decline, distribute them, and run the command again.",
				Flags: []cli.Flag{
					command.DetachFlag(), command.YesFlag(), command.BoolFlag("doors", "replace the private CAs that certify the doors' host names"),
				},
				Action: p.Action(command.Exactly(0), caRotate),
			},
		},
	}
}

func caShow(c *command.Call) error {
	a, err := c.Invoke(c.API.Authority)
	if err != nil {
		return err
	}
	return caPrint(c, a)
}

func caPrint(c *command.Call, a api.Authority) error {
	return c.PrintState(a, a.Meta, func(o *output.Printer) {
		if a.Phase != string(fsm.CADone) {
			o.Line("%s", caPhase(a))
			o.Line("")
		}
		var rows [][]string
		for _, r := range a.Roots {
			does := "trusted"
			if r.Signs {
				does = "signs"
			}
			rows = append(rows, []string{
				r.Fingerprint[:min(16, len(r.Fingerprint))], does, c.RelativeTime(r.From), c.RelativeTime(r.Until),
			})
		}
		o.Table([]string{"AUTHORITY", "DOES", "FROM", "UNTIL"}, rows)
		o.Line("")
		rows = nil
		for _, m := range a.Members {
			rows = append(rows, []string{m.Node.Name, m.Issuer[:min(16, len(m.Issuer))], c.RelativeTime(m.From), c.RelativeTime(m.Until)})
		}
		for _, n := range a.Unknown {
			rows = append(rows, []string{n.Name, "", "", ""})
		}
		o.Table([]string{"NODE", "CERTIFICATE BY", "FROM", "UNTIL"}, rows)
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

func caRotate(c *command.Call) error {
	if c.CLI.Bool("doors") {
		return rotatePrivateCAs(c)
	}
	if err := c.Confirm("replace the cluster's certificate authority"); err != nil {
		return err
	}
	a, err := c.Invoke(c.API.RotateCA)
	if err != nil {
		return command.WithNextStep(err, api.Code(fsm.CodeState), seeCA)
	}
	fmt.Fprintln(c.Stderr,
		"if nodes have a --cluster-secret-file, change it on all of them, then run usher setting unset cluster.accept_secret")
	if !c.CLI.Bool("detach") {
		err = c.PollUntil(func(g *command.Progress) (bool, error) {
			if a, err = c.Invoke(c.API.Authority, api.Stale()); err != nil {
				return false, err
			}
			g.Show("%s", caPhase(a))
			return a.Phase == string(fsm.CADone), nil
		})
		if err != nil {
			return command.ExplainInterrupt(err, "the rotation continues in the cluster", seeCA)
		}
	}
	return caPrint(c, a)
}
