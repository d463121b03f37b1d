package qlikview

import (
	"net/netip"
	"slices"
	"strconv"
	"strings"
)

// StrategyKey is the setting that LoadBalancing becomes.
const StrategyKey = "placement.strategy"

// IgnoreCaseKey is the setting that makes document names case-insensitive, as they are in QlikView on Windows.
const IgnoreCaseKey = "document.ignore_case"

// State is the usher cluster's current configuration.
type State struct {
	Cluster  string // the cluster's name
	Strategy string // the current placement.strategy
	// IgnoreCase is the current document.ignore_case.
	IgnoreCase string
	// UserSource and UserHeader are the current user.source and user.header. They are needed only if Authentication.UsesHeader is
	// true.
	UserSource, UserHeader string
	Contact                string // the host:port through which machines can join
	Nodes                  []Node
	ValidName              func(string) bool // reports whether a cluster or node name is valid
}

// Node is a member of the usher cluster.
type Node struct {
	Name      string
	Addresses []string // host:port or host; empty strings are ignored
	Weight    int
}

// The things that an import changes, as in Change.What.
const (
	ChangeName    = "cluster name"
	ChangeSetting = "setting"
	ChangeWeight  = "weight"
)

// Change is one planned change to the cluster.
type Change struct {
	Line int    `json:"line"`
	What string `json:"what"` // one of the Change constants
	Name string `json:"name"` // the setting's key or the node's name
	Now  string `json:"now"`
	Then string `json:"then"`
}

// Missing is a machine that has not joined the cluster yet.
type Missing struct {
	Line    int    `json:"line"`
	Machine string `json:"machine"`
	Run     string `json:"run"` // the command to run on the machine to join it
}

// Plan lists the changes and the manual steps that an import requires. Each list is in file order.
type Plan struct {
	Changes []Change
	Missing []Missing
	Left    []Left
}

// Plan compares c with the usher cluster's current state. Once the changes are applied, planning the same file yields no changes.
func (c Cluster) Plan(now State) Plan {
	p := Plan{Left: slices.Clone(c.Left)}
	p.name(c.Name, now)
	p.documents(c.Line, now)
	p.strategy(c.LoadBalancing, now)
	p.servers(c.Servers, now)
	p.users(c.Authentication, now)
	slices.SortStableFunc(p.Changes, func(a, b Change) int { return a.Line - b.Line })
	slices.SortStableFunc(p.Left, byLine)
	return p
}

func (p *Plan) addManualStep(v Value, machine, what, instead string) {
	p.Left = append(p.Left, Left{Line: v.Line, Machine: clip(machine), What: what + " " + clip(v.Text), Instead: instead})
}

func (p *Plan) name(v Value, now State) {
	fit := nameFor(v.Text, now.ValidName)
	switch {
	// Nothing needs to change: the file has no name, or the cluster already has that name or its valid form.
	case v.Text == "" || fit != "" && fit == now.Cluster:
	case now.ValidName(v.Text):
		p.Changes = append(p.Changes, Change{v.Line, ChangeName, "", now.Cluster, v.Text})
	case fit != "":
		p.addManualStep(v, "", "Name", nameRule+": usher cluster rename "+fit)
	default:
		p.addManualStep(v, "", "Name", nameRule+": usher cluster rename NAME")
	}
}

const nameRule = "names in usher have 1 to 63 characters of a-z, 0-9, '-' and '.'"

// nameFor converts s to a valid name. It returns "" if that is not possible.
func nameFor(s string, valid func(string) bool) string {
	s = strings.Trim(strings.Map(func(r rune) rune {
		if r == '.' || r >= '0' && r <= '9' || r >= 'a' && r <= 'z' {
			return r
		}
		return '-'
	}, strings.ToLower(s)), "-.")
	if !valid(s) {
		return ""
	}
	return s
}

// joinCommand returns the command that joins a machine. If the file gives only its IP address, the machine chooses its own name.
func joinCommand(machine string, now State) string {
	run := "usher join --start " + now.Contact // --engine would override the engine in the node's file.
	if _, err := netip.ParseAddr(machine); err != nil {
		if name := nameFor(machine, now.ValidName); name != "" {
			run += " --name " + name
		}
	}
	return run
}

func (p *Plan) documents(line int, now State) {
	if now.IgnoreCase == "false" {
		p.Changes = append(p.Changes, Change{line, ChangeSetting, IgnoreCaseKey, "false", "true"})
	}
}

func (p *Plan) strategy(v Value, now State) {
	word := strings.ToLower(v.Text)
	then := strategyOf(word)
	switch {
	case v.Text == "" || then == now.Strategy:
	case then != "":
		p.Changes = append(p.Changes, Change{v.Line, ChangeSetting, StrategyKey, now.Strategy, then})
	case word == "none":
		p.addManualStep(v, "", "LoadBalancing", "no action needed: usher always balances by "+StrategyKey+", which stays "+now.Strategy)
	default:
		p.addManualStep(v, "", "LoadBalancing",
			"usher does not recognize this value; "+StrategyKey+" stays "+now.Strategy+": usher setting set "+StrategyKey+" VALUE")
	}
}

// servers matches each machine to a node and plans that node's weight.
func (p *Plan) servers(all []Server, now State) {
	largest := 0
	for _, s := range all {
		n, _ := weightOf(s.Weight.Text)
		largest = max(largest, n)
	}
	seen := map[string]int{} // for each node, the line of the machine that it was matched to
	for _, s := range all {
		at, nodes := s.machine(), nodesOf(s, now.Nodes)
		switch {
		case at.Text == "":
			p.Left = append(p.Left, Left{Line: s.Line, What: elementServer, Instead: "no action needed: it specifies no machine"})
		case len(nodes) == 0 && isLoopback(at.Text):
			p.addManualStep(at, "", "Machine", "this refers to the machine that the file came from; run usher node set NODE --weight N")
		case len(nodes) == 0:
			p.Missing = append(p.Missing, Missing{at.Line, clip(at.Text), joinCommand(at.Text, now)})
		case len(nodes) > 1:
			p.addManualStep(at, "", "Machine", "several nodes match, such as "+nodes[0].Name+" and "+nodes[1].Name+
				": usher node set NODE --weight N")
		case seen[nodes[0].Name] != 0:
			p.addManualStep(at, "", "Machine", "no action needed: it matches node "+nodes[0].Name+", as does the machine in line "+
				strconv.Itoa(seen[nodes[0].Name]))
		default:
			seen[nodes[0].Name] = at.Line
			p.weight(s, nodes[0], largest)
		}
	}
}

func (p *Plan) weight(s Server, n Node, largest int) {
	w, ok := weightOf(s.Weight.Text)
	switch then := scale(w, largest); {
	case s.Weight.Text == "" || ok && then == n.Weight:
	case ok:
		p.Changes = append(p.Changes, Change{s.Weight.Line, ChangeWeight, n.Name, strconv.Itoa(n.Weight), strconv.Itoa(then)})
	case w == 0 && strings.Trim(s.Weight.Text, "0") == "":
		p.addManualStep(s.Weight, s.machine().Text, "Weight", "to keep sessions off a node, put it on standby: usher node standby "+n.Name)
	default:
		p.addManualStep(s.Weight, s.machine().Text, "Weight", "this is not a valid weight; run usher node set "+n.Name+" --weight N")
	}
}

// maxWeight is the largest weight that is accepted from the file. The smallest is 1.
const maxWeight = 1_000_000

func weightOf(s string) (int, bool) {
	n, err := strconv.Atoi(s)
	if err != nil || n < 1 || n > maxWeight {
		return 0, false
	}
	return n, true
}

// scale converts a QlikView weight to usher's range of 1 to 1000, in which 100 is normal, and preserves the ratios between weights.
// The vendor's example gives every machine a weight of 1, so 1 becomes 100. If the largest weight exceeds 10, weights are used
// unchanged, or scaled down if it exceeds 1000.
func scale(w, largest int) int {
	switch {
	case largest <= 10:
		return w * 100
	case largest <= 1000:
		return w
	}
	return max(1, w*1000/largest)
}
