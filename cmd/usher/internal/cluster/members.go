package cluster

import (
	"fmt"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm/peer"
)

// listFlags returns the flags of usher members and usher node list.
func listFlags() []cli.Flag {
	return append(command.SearchFlags("name, status, state, role, sessions, cpu or memory", "active, draining or standby"),
		command.RepeatedFlag("status", "STATUS", "only nodes with any of these statuses: alive, suspect, failed, stopped or unknown"),
		command.StringFlag("role", "ROLE", "only nodes with the role central, voter, non-voter or edge; the central node is a voter too"),
		command.RepeatedFlag("tag", "TAG", "only nodes that have all of these tags"),
		command.BoolFlag("wide", "also show each node's ID, door, load, version and tags, and the reason for its state"),
		command.BoolFlag("watch", "print a line for each event of the nodes, their links and the quorum, until interrupted"),
	)
}

func nodeList(c *command.Call) error {
	if c.CLI.Bool("watch") {
		return watchMembers(c)
	}

	statuses := strings.Join(c.CLI.StringSlice("status"), ",")
	filter := api.NodesWith(peer.Status(statuses), c.CLI.String("role"), c.CLI.StringSlice("tag")...)
	l, err := c.ListAll(command.WithOption(c.WithSearch(c.API.Nodes), filter))
	if err != nil {
		return err
	}
	return c.PrintState(l, l.Meta, func(o *output.Printer) { printNodes(o, l.Items, c.CLI.Bool("wide")) })
}

// printNodes prints the table of nodes, and marks the responding node with an asterisk.
func printNodes(o *output.Printer, all []api.Node, wide bool) {
	head := []string{"NAME", "STATUS", "STATE", "ROLE", "ENGINES", "SESSIONS", "CPU", "ADDRESS"}
	if wide {
		head = append(head, "ID", "DOOR", "LOAD", "VERSION", "TAGS", "REASON")
	}

	var rows [][]string
	for _, n := range all {
		name := n.Name
		if n.Self {
			name += " *"
		}

		healthy := 0
		var loads []string
		for _, e := range n.Engines {
			if e.Condition() == api.ConditionHealthy {
				healthy++
			}
			if load := output.Load(e.Usage); load != "" && len(n.Engines) > 1 {
				loads = append(loads, e.Name+" "+load)
			} else if load != "" {
				loads = append(loads, load)
			}
		}

		rows = append(rows, []string{
			name, statusText(n.Status), string(n.State), api.RoleOf(n), fmt.Sprintf("%d/%d", healthy, len(n.Engines)),
			fmt.Sprint(n.Load.Sessions), nodeLoad(n), n.ClusterAddr,
			n.ID.Short(), n.Door, strings.Join(loads, ", "), n.Version, strings.Join(n.Tags, ","), output.OneLine(n.StateReason),
		}[:len(head)])
	}
	o.Table(output.WithColumn(head, rows, 1, "SITE", func(i int) string { return all[i].Site }))
}

// statusText calls a node that gossip has seen leave stopped, because usher leave is permanent.
func statusText(s peer.Status) string {
	if s == peer.StatusLeft {
		return api.StatusStopped
	}
	return string(s)
}
