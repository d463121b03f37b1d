package admin

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func listWarnings(c *call) (api.List[api.Warning], error) {
	w, err := c.parsePage()
	if err != nil {
		return api.List[api.Warning]{}, err
	}
	v, err := c.read()
	if err != nil {
		return api.List[api.Warning]{}, err
	}
	all := c.warnings(c.clusterState(v))
	slices.SortFunc(all, func(a, b api.Warning) int { return cmp.Compare(a.ID, b.ID) })
	return listOf(w, all, func(w api.Warning) string { return w.ID }, func(w api.Warning) api.Warning { return w }), nil
}

// warnings returns the warnings about the cluster and about the caller, and marks those that are silenced.
func (c *call) warnings(s clusterState) []api.Warning {
	all := slices.Concat(s.warnings(), c.callerWarnings()) // Copy the list, which other requests share.
	for i := range all {
		if by := s.view.Silence(all[i].ID, s.now); by != nil {
			all[i].Silenced = &api.Silence{By: by.By, At: by.At.Time(), Until: by.Until.Time(), Reason: by.Reason}
		}
	}
	return all
}

func (c *call) warningIn(v fsm.View, id string) (api.Warning, bool) {
	all := c.warnings(c.clusterState(v))
	if i := slices.IndexFunc(all, func(w api.Warning) bool { return w.ID == id }); i >= 0 {
		return all[i], true
	}
	return api.Warning{}, false
}

func noWarning(id string) error {
	return problem(404, api.CodeNotFound, fmt.Sprintf("there is no warning %q", truncate(id, 128)), "run usher warning list to see the current warnings")
}

// acknowledgeWarning accepts only warnings about past events. Other warnings should stay visible until their cause is fixed.
func acknowledgeWarning(c *call, in api.AcknowledgeWarning) (api.Warning, error) {
	v, err := c.read()
	if err != nil {
		return api.Warning{}, err
	}
	w, ok := c.warningIn(v, in.ID)
	switch {
	case !ok:
		return api.Warning{}, noWarning(in.ID)
	case !w.Event:
		return api.Warning{}, problem(409, api.CodeConflict, fmt.Sprintf("the warning %s cannot be acknowledged, because it ends automatically when its cause is fixed: %s", w.ID, w.Text), cmp.Or(w.Next, "use usher warning silence to hide it until then"))
	}
	if in.Note == "" && w.Acknowledged != nil {
		in.Note = w.Acknowledged.Note // Acknowledging again without a note keeps the earlier note.
	}
	if _, err := c.propose(&fsm.Acknowledge{Warning: in.ID, Note: in.Note}); err != nil {
		return api.Warning{}, err
	}
	w, _ = c.warningIn(c.view, in.ID)
	return w, nil
}

// callerWarnings returns a warning if the caller's token expires soon.
func (c *call) callerWarnings() []api.Warning {
	if left := c.caller.expires.Sub(c.now()); c.caller.kind != fsm.ActorToken || c.caller.expires.IsZero() || left >= api.ExpirySoon {
		return nil
	}
	text := fmt.Sprintf("your token %s expires %s", c.caller.name, c.caller.expires.UTC().Format(minuteFormat))
	return []api.Warning{warning(api.WarnTokenEnds, api.WarningObject{Kind: "token", Name: c.caller.name}, text, "usher token rotate "+c.caller.id)}
}

// critical lists the codes of warnings about conditions that lock users out, prevent all changes, or endanger data.
var critical = []string{api.WarnNewUsersRefused, api.WarnNoState, api.WarnNoQuorum, api.WarnStatesDiffer, api.WarnNobodyGranted, api.WarnNoEngine}

// warning builds a warning and derives its ID and severity. next is the advice, and may be empty.
func warning(code string, about api.WarningObject, text, next string) api.Warning {
	w := api.Warning{ID: code, Code: code, Severity: api.SeverityWarning, Object: about, Text: text, Next: next}
	if about.Name != "" {
		w.ID += "/" + about.Name
	}
	if slices.Contains(critical, code) {
		w.Severity = api.SeverityCritical
	}
	return w
}

// collectWarnings returns the warnings about the cluster, most urgent first.
func (s clusterState) collectWarnings() []api.Warning {
	nodes := s.nodes()
	out := slices.Concat(s.newUserWarnings(), s.quorumWarnings(), s.nodeWarnings(nodes), s.taskWarnings(nodes), s.libraryWarnings(), s.grantWarnings(), versionWarnings(nodes))
	for _, n := range s.view.CAWaits() {
		if !s.alive(n.ID) {
			out = append(out, warning(api.WarnCAWaits, nodeObject(n.Name), "the replacement of the certificate authority is waiting for node "+n.Name, "start it or remove it"))
		}
	}
	for i, text := range LicenseWarnings(s.view, s.now.Time()) {
		out = append(out, numbered(warning(api.WarnLicense, api.WarningObject{Kind: "license"}, text, ""), i))
	}
	if t := s.view.AlarmTest(s.now); t != nil {
		out = append(out, clusterWarning(api.WarnTest, "", "this is a test alarm that lasts until %s: everyone who receives alarms should be notified", t.Until.Time().Format(minuteFormat))...)
	}
	self := nodeObject(refOf(s.view, s.self).Name)
	for _, d := range s.local.Differing {
		name := refOf(s.view, d).Name
		out = append(out, warning(api.WarnStatesDiffer, api.WarningObject{Kind: "node", Name: self.Name + "/" + name},
			fmt.Sprintf("the nodes %s and %s have different states, which should never happen", self.Name, name), "see \"Servers have different states\" in the runbook"))
	}
	for i, text := range s.local.Warnings {
		out = append(out, numbered(warning(api.WarnNotice, self, text, ""), i))
	}
	return out
}

// numbered gives distinct IDs to warnings that have the same code and object.
func numbered(w api.Warning, i int) api.Warning {
	if i > 0 {
		w.ID = fmt.Sprintf("%s/%d", w.ID, i+1)
	}
	return w
}

func nodeObject(name string) api.WarningObject { return api.WarningObject{Kind: "node", Name: name} }

func clusterWarning(code, next, format string, args ...any) []api.Warning {
	return []api.Warning{warning(code, api.WarningObject{Kind: "cluster"}, fmt.Sprintf(format, args...), next)}
}

// newUsersOf reports which doors would currently refuse to open a new session.
func newUsersOf(s clusterState) api.NewUsers {
	out := api.NewUsers{Refused: []api.Refusal{}}
	doors := 0
	for _, n := range s.members() {
		p := s.peers.of(n.ID)
		why := p.Load.Refuses
		if n.ID == s.self {
			why = s.local.Refuses
		} else if p.Status != peer.StatusAlive {
			continue
		}
		doors++
		if why != "" {
			out.Refused = append(out.Refused, api.Refusal{Node: refOf(s.view, n.ID), Reason: why})
		}
	}
	out.Admitted = doors > len(out.Refused)
	return out
}

const newUsersAdvice = `see "No new user gets in" in the runbook`

// newUserWarnings returns one warning if all doors refuse new sessions for the same reason, and otherwise one for each refusing
// door.
func (s clusterState) newUserWarnings() []api.Warning {
	all := s.newUsers()
	if len(all.Refused) == 0 {
		return nil
	}
	first := all.Refused[0].Reason
	if !all.Admitted && !slices.ContainsFunc(all.Refused, func(r api.Refusal) bool { return r.Reason != first }) {
		return clusterWarning(api.WarnNewUsersRefused, newUsersAdvice, "new sessions are refused: %s", first)
	}
	var out []api.Warning
	for _, r := range all.Refused {
		out = append(out, warning(api.WarnNewUsersRefused, nodeObject(r.Node.Name), fmt.Sprintf("new sessions are refused at the door of %s: %s", r.Node.Name, r.Reason), newUsersAdvice))
	}
	return out
}

func (s clusterState) quorumWarnings() []api.Warning {
	var out []api.Warning
	if s.view.Cluster() == nil {
		out = clusterWarning(api.WarnNoState, "", "this node has no cluster state yet")
	}
	switch reachable, voters := s.reachableVoters(), len(s.raft.Voters); {
	case s.starting():
		return append(out, clusterWarning(api.WarnNoQuorum, "", "this node is starting and has no contact with a central node yet")...)
	case !s.raft.Quorum:
		return append(out, clusterWarning(api.WarnNoQuorum, noQuorumAdvice(reachable, voters), "no quorum: %d of %d voters reachable; settings, tasks and tokens cannot be changed", reachable, voters)...)
	case voters > 1 && reachable <= voters/2+1 && reachable < voters:
		return append(out, clusterWarning(api.WarnQuorumAtRisk, "", "%d of %d voters reachable: if one more fails, the cluster loses its quorum", reachable, voters)...)
	case voters == 2 && s.reachableNonvoter() != "":
		return append(out, clusterWarning(api.WarnQuorumAtRisk, "", "the cluster has only two voters, so it cannot survive a failure until %s has caught up", refOf(s.view, s.reachableNonvoter()).Name)...)
	case voters == 2:
		return append(out, clusterWarning(api.WarnQuorumAtRisk, "add a third node, if necessary with --engine none", "a cluster with two voters cannot survive a failure")...)
	}
	return out
}

func noQuorumAdvice(reachable, voters int) string {
	switch {
	case reachable > voters/2:
		return "this node has no contact with a central node: if this persists, run usher doctor on another node to check that it " +
			"can reach this one"
	case reachable <= 1:
		return "start the other voters; if their addresses have changed, restart this agent with --join and one of the new addresses"
	}
	return ""
}

func (s clusterState) nodeWarnings(nodes []api.Node) []api.Warning {
	var out []api.Warning
	for _, n := range nodes {
		switch unreachable := slices.Contains(s.unreachable, n.ID); {
		case n.Central && s.raft.Quorum && (unreachable || n.Status == peer.StatusFailed || n.Status == peer.StatusSuspect):
			code := api.WarnNodeSilent
			if unreachable || n.Status == peer.StatusFailed {
				code = api.WarnNodeFailed
			}
			out = append(out, warning(code, nodeObject(n.Name), "the central node "+n.Name+" is running, but does not respond at "+n.ClusterAddr,
				"check its firewall and its address, or run usher central move on "+n.Name))
		case n.Status == peer.StatusFailed:
			out = append(out, warning(api.WarnNodeFailed, nodeObject(n.Name), "node "+n.Name+" has failed"+noStandbyText(n, nodes), "start it; if it is permanently lost: usher node remove "+n.Name))
		case n.Status != peer.StatusLeft && unreachable:
			// Use the code for a failed node, so that the warning's ID stays the same while the gossip status flaps.
			out = append(out, warning(api.WarnNodeFailed, nodeObject(n.Name), "the central node cannot reach node "+n.Name+" at "+n.ClusterAddr,
				"check its agent and its firewall; if its address has changed, restart its agent"))
		case n.Status == peer.StatusSuspect:
			out = append(out, warning(api.WarnNodeSilent, nodeObject(n.Name), "node "+n.Name+" has not responded recently", ""))
		}
		if ends := s.peers.of(n.ID).Load.CertificateEnds; !ends.IsZero() && n.Status == peer.StatusAlive {
			out = append(out, warning(api.WarnCertificateEnds, nodeObject(n.Name), "a door certificate on node "+n.Name+" is valid only until "+ends.UTC().Format(minuteFormat),
				"replace its files, which the agent then reads without a restart"))
		}
		if n.Status == peer.StatusAlive {
			out = append(out, engineWarnings(n, s.peers.of(n.ID).Load)...)
		}
	}
	return out
}

func engineWarnings(n api.Node, load peer.Load) []api.Warning {
	var out []api.Warning
	for _, e := range n.Engines {
		object := api.WarningObject{Kind: "engine", Name: n.Name + "/" + e.Name}
		switch reported, _ := load.Engine(e.Name); {
		case e.Health == peer.Dead || e.Health == peer.Unhealthy:
			out = append(out, warning(api.WarnEngineUnhealthy, object, fmt.Sprintf("engine %s on node %s is %s", e.Name, n.Name, e.Health),
				"usher node show "+n.Name+" shows the result of the last health probe"))
		case reported.Usage.Lasting:
			cause, next := saturationText(reported.Usage.Signal)
			out = append(out, warning(api.WarnEngineSaturated, object, fmt.Sprintf("engine %s on node %s is saturated: %s", e.Name, n.Name, cause), next))
		}
	}
	return out
}

func saturationText(signal peer.Signal) (cause, next string) {
	next = "find out what keeps it busy, or add engines"
	switch signal {
	case peer.SignalMemory:
		return "its machine has less free memory than placement.memory_reserve", "free some memory, add nodes, or lower that setting"
	case peer.SignalProbe:
		return "it does not respond to health probes in time", next
	case peer.SignalProcess:
		return "its process uses all the CPU time available to it", next
	}
	return "it reports full load", next
}

func versionWarnings(nodes []api.Node) []api.Warning {
	var versions []string
	for _, n := range nodes {
		if n.Status == peer.StatusAlive && n.Version != "" {
			versions = append(versions, n.Version)
		}
	}
	slices.Sort(versions)
	if versions = slices.Compact(versions); len(versions) < 2 {
		return nil
	}
	return clusterWarning(api.WarnVersionsDiffer, "", "the nodes run different versions of usher: %v", versions)
}

func (s clusterState) taskWarnings(nodes []api.Node) []api.Warning {
	object := func(name string) api.WarningObject { return api.WarningObject{Kind: "task", Name: name} }
	var out []api.Warning
	lacks := map[[3]string]string{} // Cache the results, because thousands of tasks have the same requirements.
	for _, t := range s.taskRows.of(s.view) {
		if !t.needs {
			continue
		}
		needs := [...]string{t.Tag, t.Program, t.Engine}
		lack, known := lacks[needs]
		if !known {
			lack = unmetRequirement(t.Task, nodes)
			lacks[needs] = lack
		}
		if lack != "" {
			out = append(out, warning(api.WarnTaskImpossible, object(t.Name), fmt.Sprintf("task %s cannot run: %s", t.Name, lack), ""))
		}
	}
	for _, o := range s.view.FailedRuns() {
		w := warning(api.WarnTaskFailed, object(o.Task), fmt.Sprintf("the last run of task %s, due %s, %s%s", o.Task, o.Due.Time().Format(minuteFormat), failedText(o.State), reasonText(o.Error)), failureCommand(s.view, o))
		w.Since, w.Event, w.Reason = o.Ended.Time(), true, firstLine(o.Error)
		if o.State != fsm.OccurrenceFailed {
			w.Reason = "its run " + failedText(o.State) + reasonText(o.Error)
		}
		if a := s.view.Acknowledged(w.ID, o.Ended); a != nil {
			w.Acknowledged = &api.Acknowledgement{By: a.By, At: a.At.Time(), Note: a.Note}
		}
		out = append(out, w)
	}
	if why := s.view.Text("scheduler.pause"); why != "" {
		out = append(out, clusterWarning(api.WarnSchedulePaused, "usher task resume --all resumes them", "all scheduled runs are paused: %s", why)...)
	}
	return append(out, s.heldTasksWarning()...)
}

// shellWord quotes a name for a shell command line if necessary.
func shellWord(name string) string {
	if peer.ValidName(name) {
		return name
	}
	return "'" + strings.ReplaceAll(name, "'", `'\''`) + "'"
}

func failedText(s fsm.OccurrenceState) string {
	switch s {
	case fsm.OccurrenceLost:
		return "was lost with its node"
	case fsm.OccurrenceMissed:
		return "was missed"
	}
	return "failed"
}

// reasonText returns the first line of an error in parentheses, or "" if the error is empty.
func reasonText(why string) string {
	if why = firstLine(why); why == "" {
		return ""
	}
	return " (" + why + ")"
}

// firstLine returns the first line of an error, truncated to fit in a warning.
func firstLine(why string) string {
	why, _, _ = strings.Cut(strings.TrimSpace(why), "\n")
	if len(why) > 160 {
		why = strings.ToValidUTF8(why[:160], "") + "…"
	}
	return why
}

// unmetRequirement describes a requirement of the task that no node meets. It returns "" if some node meets all of them, even if
// that node is down.
func unmetRequirement(t *fsm.Task, nodes []api.Node) string {
	for _, n := range nodes {
		if t.Tag != "" && !slices.Contains(n.Tags, t.Tag) || t.Program != "" && !slices.Contains(n.Programs, t.Program) {
			continue
		}
		if t.Engine == "" || slices.ContainsFunc(n.Engines, func(e api.Engine) bool { return e.Name == t.Engine }) {
			return ""
		}
	}
	has := ""
	switch {
	case t.Engine != "":
		has = " has an engine " + t.Engine
	case t.Program != "":
		has = " offers a program " + t.Program
	}
	switch {
	case t.Tag == "" && has == "": // only possible without nodes
		return ""
	case t.Tag == "":
		return "no node" + has
	case has == "":
		return "no node has the tag " + t.Tag
	}
	return "no node with the tag " + t.Tag + has
}

// noStandbyText returns a remark for the warning about a failed active node if there are standby nodes but none of them is alive.
// Otherwise it returns "".
func noStandbyText(n api.Node, nodes []api.Node) string {
	spares := 0
	for _, other := range nodes {
		if other.State == peer.StateStandby {
			if other.Status == peer.StatusAlive {
				return ""
			}
			spares++
		}
	}
	if spares == 0 || n.State != peer.StateActive || len(n.Engines) == 0 {
		return ""
	}
	return ", and no standby node is available to replace it"
}
