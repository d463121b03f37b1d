package qlikview

import (
	"net/netip"
	"slices"
	"strconv"
	"strings"
)

// StrategyKey is the setting that LoadBalancing becomes.
const StrategyKey = "placement.strategy"

// IgnoreCaseKey is the setting that has documents named as QlikView does, which runs on Windows.
const IgnoreCaseKey = "document.ignore_case"

// State is what a cluster of usher has now.
type State struct {
	Cluster  string // its name
	Strategy string // placement.strategy in force
	// IgnoreCase is document.ignore_case in force; "" while some server does not know it.
	IgnoreCase string
	// UserSource and UserHeader are user.source and user.header in force. Only Authentication.UsesHeader needs them.
	UserSource, UserHeader string
	Contact                string // host:port at which machines join it
	Nodes                  []Node
	ValidName              func(string) bool // may a cluster or a node be called so?
}

// Node is a member of it.
type Node struct {
	Name      string
	Addresses []string // host:port or host; empty ones do no harm
	Weight    int
}

// The kinds of a change.
const (
	ChangeName    = "cluster name"
	ChangeSetting = "setting"
	ChangeWeight  = "weight"
)

// Change is one that the file asks for.
type Change struct {
	Line int    `json:"line"`
	What string `json:"what"` // one of the kinds
	Name string `json:"name"` // of the setting or the node
	Now  string `json:"now"`
	Then string `json:"then"`
}

// Missing is a machine that is no node yet.
type Missing struct {
	Line    int    `json:"line"`
	Machine string `json:"machine"`
	Run     string `json:"run"` // what makes it one, there
}

// Plan is what becomes of a cluster's configuration. Each list is in the order of the file.
type Plan struct {
	Changes []Change
	Missing []Missing
	Left    []Left
}

// Plan compares the file's cluster with what there is. Carried out, it leaves a state for
// which the same file asks for no change.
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

func (p *Plan) leave(v Value, machine, what, instead string) {
	p.Left = append(p.Left, Left{Line: v.Line, Machine: clip(machine), What: what + " " + clip(v.Text), Instead: instead})
}

func (p *Plan) name(v Value, now State) {
	fit := nameFor(v.Text, now.ValidName)
	switch {
	case v.Text == "" || fit != "" && fit == now.Cluster: // as it is, or as we advised
	case now.ValidName(v.Text):
		p.Changes = append(p.Changes, Change{v.Line, ChangeName, "", now.Cluster, v.Text})
	case fit != "":
		p.leave(v, "", "Name", nameRule+": usher cluster rename "+fit)
	default:
		p.leave(v, "", "Name", nameRule+": usher cluster rename NAME")
	}
}

const nameRule = "names have 1 to 63 characters of a-z, 0-9, '-' and '.' here"

// nameFor is s as far as it can be a name; "" when nothing is left.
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

// joining is what to run on a machine. One that the file knows by an address names itself.
func joining(machine string, now State) string {
	run := "usher agent --join " + now.Contact + " --join-token-file join.token --engine URL"
	if _, err := netip.ParseAddr(machine); err != nil {
		if name := nameFor(machine, now.ValidName); name != "" {
			run += " --name " + name
		}
	}
	return run
}

func (p *Plan) documents(line int, now State) {
	switch now.IgnoreCase {
	case "false":
		p.Changes = append(p.Changes, Change{line, ChangeSetting, IgnoreCaseKey, "false", "true"})
	case "":
		p.Left = append(p.Left, Left{Line: line, What: "names of documents in any case", Instead: "upgrade all servers, then repeat this import: it sets " + IgnoreCaseKey})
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
		p.leave(v, "", "LoadBalancing", "nothing: usher always chooses, by "+StrategyKey+", which stays "+now.Strategy)
	default:
		p.leave(v, "", "LoadBalancing", "usher does not know it; "+StrategyKey+" stays "+now.Strategy+": usher setting set "+StrategyKey+" VALUE")
	}
}

// servers finds the node of each machine, and what it should weigh.
func (p *Plan) servers(all []Server, now State) {
	largest := 0
	for _, s := range all {
		n, _ := weightOf(s.Weight.Text)
		largest = max(largest, n)
	}
	seen := map[string]int{} // node -> line of its machine
	for _, s := range all {
		at, nodes := s.machine(), nodesOf(s, now.Nodes)
		switch {
		case at.Text == "":
			p.Left = append(p.Left, Left{Line: s.Line, What: elementServer, Instead: "nothing: it names no machine"})
		case len(nodes) == 0 && isLoopback(at.Text):
			p.leave(at, "", "Machine", "this is whatever machine the file is from: usher node set NODE --weight N")
		case len(nodes) == 0:
			p.Missing = append(p.Missing, Missing{at.Line, clip(at.Text), joining(at.Text, now)})
		case len(nodes) > 1:
			p.leave(at, "", "Machine", "several nodes are there, such as "+nodes[0].Name+" and "+nodes[1].Name+": usher node set NODE --weight N")
		case seen[nodes[0].Name] != 0:
			p.leave(at, "", "Machine", "nothing: it is node "+nodes[0].Name+", as is the machine of line "+strconv.Itoa(seen[nodes[0].Name]))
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
		p.leave(s.Weight, s.machine().Text, "Weight", "a node that takes no sessions is on standby: usher node standby "+n.Name)
	default:
		p.leave(s.Weight, s.machine().Text, "Weight", "this is no weight: usher node set "+n.Name+" --weight N")
	}
}

// maxWeight is the largest that we believe; 0 is none.
const maxWeight = 1_000_000

func weightOf(s string) (int, bool) {
	n, err := strconv.Atoi(s)
	if err != nil || n < 1 || n > maxWeight {
		return 0, false
	}
	return n, true
}

// scale makes a weight of ours, 1 to 1000 with 100 as the normal one. In the vendor's example
// all weigh 1, so that is taken for normal. Where one is larger than ten times that, they are
// taken as they are, or as far as there is room. Their ratios stay.
func scale(w, largest int) int {
	switch {
	case largest <= 10:
		return w * 100
	case largest <= 1000:
		return w
	}
	return max(1, w*1000/largest)
}
