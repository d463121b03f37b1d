package machine

import (
	"errors"
	"fmt"
	"io/fs"
	"os/user"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/cluster/consensus/disk"
	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

func (h *Host) recoverCommand() *cli.Command {
	return &cli.Command{
		Name: "recover", Usage: "rebuild the cluster from this node after most voters are permanently lost",
		Description: "Use this when the disks of most voters are lost, so that the cluster cannot regain a quorum. Run it on the " +
			"survivor with the newest state, while its agent is stopped. It shows this node's state and which other nodes " +
			"respond, backs up the state, and turns this node into a single-node cluster. All other nodes are permanently " +
			"removed. To reuse their machines, run usher leave --purge on them and join again.\n\n" +
			"Acknowledged changes are stored on a majority of the voters; any that never reached this node are lost. The " +
			"command refuses to run if a majority responds without this node (use usher node remove for the lost nodes " +
			"instead), if another responding survivor has a longer log, or if another one has already been recovered. Keep " +
			"the other survivors stopped until this node is running. Otherwise two of them could continue as the old cluster.",
		Flags: append([]cli.Flag{
			command.RepeatedFlag("ignore", "NODE",
				"treat this node as lost, because another machine has its address or its disk cannot be trusted"),
			command.YesFlag(),
		}, command.ConfigFlags("data-dir")...),
		Action: h.recoverRun,
	}
}

// recoverResult is what recover prints as JSON.
type recoverResult struct {
	Cluster   string      `json:"cluster"`
	Node      string      `json:"node"`
	Revision  uint64      `json:"revision"` // before the recovery
	AsOf      time.Time   `json:"as_of"`
	LastIndex uint64      `json:"last_index"`
	LastTerm  uint64      `json:"last_term"`
	Voters    int         `json:"voters"`
	Others    []otherNode `json:"others"`
	Backup    string      `json:"backup,omitempty"`
	Done      bool        `json:"done"`
}

type otherNode struct {
	Name     string `json:"name"`
	ID       string `json:"id"`
	Address  string `json:"address"`
	Voter    bool   `json:"voter"`
	Answers  bool   `json:"answers"`
	Revision uint64 `json:"revision,omitempty"`
	// The position of the last entry in the node's Raft log.
	LastIndex uint64 `json:"last_index,omitempty"`
	LastTerm  uint64 `json:"last_term,omitempty"`
	Error     string `json:"error,omitempty"`
}

func (h *Host) recoverRun(c *cli.Context) error {
	if err := command.Exactly(0).Check(c); err != nil {
		return err
	}
	cfg, err := NodeConfig(h.Program, c)
	if err != nil {
		return err
	}
	ctx, cancel := h.UntilSignal(c.Context)
	defer cancel()
	fmt.Fprintln(h.Stderr, "reading this node's log and contacting the other nodes ...")
	r, err := h.Node.Recover(ctx, cfg, setup.RecoverOptions{
		Now: h.Now, By: CurrentUser(), Ignore: c.StringSlice("ignore"),
		Confirm: func(r setup.Recovery) error {
			before := &output.Printer{}
			printRecovery(before, h.Program, r)
			fmt.Fprint(h.Stderr, before.String())
			return h.Confirm(ctx, c, "make %s a single-node cluster and remove %s permanently", r.Node,
				output.Plural(len(r.Others), "other node"))
		},
	})
	if err != nil {
		return recoverFailure(h.Program, cfg.DataDir, r, err)
	}
	if r.Finished {
		return h.Emit(c, recoverResult{Done: true}, func(o *output.Printer) {
			o.Line("an interrupted recovery has been completed\nnext: start the agent with %s, then create a join token: usher "+
				"join-token create", h.startCommand(c))
		})
	}
	return h.Emit(c, recoverResultOf(r), func(o *output.Printer) {
		o.Line("%s is now a single-node cluster", r.Node)
		o.Facts("state as it was found", r.Backup)
		o.Line("\nnext: start the agent with %s; on every machine that should rejoin, run usher leave --purge and join with a token "+
			"from usher join-token create", h.startCommand(c))
	})
}

func recoverResultOf(r setup.Recovery) recoverResult {
	a := recoverResult{
		Cluster: r.Cluster, Node: r.Node, Revision: r.Revision, AsOf: r.AsOf, LastIndex: r.LastIndex, LastTerm: r.LastTerm,
		Voters: r.Voters, Others: []otherNode{}, Backup: r.Backup, Done: true,
	}
	for _, o := range r.Others {
		a.Others = append(a.Others, otherNode{
			Name: o.Name, ID: string(o.ID), Address: o.Addr, Voter: o.Voter, Answers: o.Answers,
			Revision: o.Revision, LastIndex: o.LastIndex, LastTerm: o.LastTerm, Error: o.Error,
		})
	}
	return a
}

// printRecovery prints what the user must know before a recovery.
func printRecovery(o *output.Printer, p *command.Program, r setup.Recovery) {
	o.Facts(
		"cluster", r.Cluster,
		"this server", r.Node,
		"its log ends at", fmt.Sprintf("index %d, term %d", r.LastIndex, r.LastTerm),
		"its state is", fmt.Sprintf("revision %d of %s (%s)", r.Revision, r.AsOf.UTC().Format(time.RFC3339), p.RelativeTime(r.AsOf)),
		"state as found goes to", r.Backup,
	)
	var rows [][]string
	for _, s := range r.Others {
		role, seen := "", s.Error
		if s.Voter {
			role = "voter"
		}
		if s.Revision > 0 {
			seen = fmt.Sprintf("revision %d, log ends at index %d, term %d", s.Revision, s.LastIndex, s.LastTerm)
		}
		rows = append(rows, []string{s.Name, s.Addr, role, output.YesNo(s.Answers), seen})
	}
	o.Line("")
	o.Table([]string{"OTHER SERVER", "ADDRESS", "ROLE", "ANSWERS", "SEEN"}, rows)
	o.Line("\nWhat was acknowledged after revision %d, and came only to servers that are lost, is lost.", r.Revision)
	if len(r.Others) > 0 {
		o.Line("A node that is only cut off may still be running tasks, which this node will start again. Stop its agent first.")
	}
	if r.Verdict == disk.Outdated {
		o.Line("This node's data directory was rolled back. If any node's was not, recover on that node instead.")
	}
	if r.Voters == 1 {
		o.Line("This node is already the only voter and can run alone, so there may be nothing to recover.")
	}
}

func recoverFailure(p *command.Program, dir string, r setup.Recovery, err error) error {
	switch {
	case errors.Is(err, fs.ErrNotExist) && r.Node == "", errors.Is(err, pki.ErrNoIdentity):
		return command.Permanent("specify the agent's directory with --data-dir, or its configuration with --config", "%s: %w", dir, err)
	case IsLocked(err):
		return command.Failed("stop the agent on this machine first", "%w", err)
	case r.Verdict == disk.Forked && (errors.Is(err, setup.ErrQuorumAnswers) || errors.Is(err, setup.ErrNewerSurvivor)):
		return command.Permanent("they lack changes that this node has; to keep those, stop the other agents and run usher recover again",
			"%w", err)
	case errors.Is(err, setup.ErrQuorumAnswers):
		who := &output.Printer{}
		printRecovery(who, p, r)
		fmt.Fprint(p.Stderr, who.String())
		return command.Permanent("the cluster is not lost: start this agent, and remove lost nodes with usher node remove NODE; if another "+
			"machine has a lost node's address, exclude that node with --ignore", "%w", err)
	case errors.Is(err, setup.ErrNoOther):
		var names []string
		for _, s := range r.Others {
			names = append(names, s.Name)
		}
		return command.Usage("--ignore takes one of: "+strings.Join(names, ", "), "%w", err)
	case errors.Is(err, setup.ErrNewerSurvivor):
		return command.Permanent("run usher recover on that node, with its agent stopped; if its disk cannot be trusted, exclude "+
			"it with --ignore", "%w", err)
	case errors.Is(err, setup.ErrDisowned):
		return command.Permanent("run usher leave --purge so that this machine can join the recovered cluster; if that cluster is the wrong "+
			"one, exclude its node with --ignore", "%w", err)
	case isDamaged(err):
		return command.Permanent("recover on another survivor, or restore a snapshot: usher snapshot restore FILE", "%w", err)
	}
	return err
}

// CurrentUser returns the name of the user who runs the command, for the audit log.
func CurrentUser() string {
	if u, err := user.Current(); err == nil {
		return u.Username
	}
	return "unknown"
}
