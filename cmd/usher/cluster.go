package main

import (
	"errors"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/transport"
)

func (p *program) clusterCommand() *cli.Command {
	return &cli.Command{
		Name: "cluster", Usage: "rename the cluster, or print its CA certificates",
		Subcommands: []*cli.Command{
			{
				Name: "ca", Usage: "print the cluster's CA certificates (PEM)",
				Description: "Install these on load balancers and other machines that must trust doors with --door-tls internal. The " +
					"CA can certify only IP addresses and names in its own domain: door.CLUSTER-ID.usher for all doors, and " +
					"NODE.door.CLUSTER-ID.usher for each one. It cannot certify other host names, so trusting it does not " +
					"affect other sites.",
				Action: p.action(exactly(0), (*call).clusterCA),
			},
			{
				Name: "rename", Usage: "rename the cluster", ArgsUsage: "NAME",
				Description: "The name is only a label; nothing else changes.",
				Action:      p.action(exactly(1), (*call).clusterRename),
			},
		},
	}
}

func (c *call) clusterRename() error {
	row, err := invokeWith(c, c.api.RenameCluster, c.arg(0))
	if err != nil {
		return err
	}
	return c.printResult(row, func(o *printer) { o.line("the cluster is now named %s", row.Name) })
}

// authority is what cluster ca prints as JSON.
type authority struct {
	Cluster      string   `json:"cluster"`   // UUID
	DoorName     string   `json:"door_name"` // the host name that every door's certificate contains
	Fingerprints []string `json:"fingerprints"`
	Authorities  []string `json:"authorities"` // PEM
}

func (c *call) clusterCA() error {
	row, err := invoke(c, c.api.Cluster)
	if err != nil {
		return err
	}
	if len(row.Authorities) == 0 {
		return errors.New("the agent is too old to return the CA certificates; upgrade it")
	}
	out := authority{row.ID, transport.DoorName(row.ID), row.Fingerprints, row.Authorities}
	return c.printResult(out, func(o *printer) {
		for _, text := range row.Authorities {
			for line := range strings.Lines(strings.TrimSpace(text)) { // printer.line replaces line breaks in its arguments
				o.line("%s", strings.TrimRight(line, "\r\n"))
			}
		}
	})
}
