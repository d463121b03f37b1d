package fsm

import (
	"bytes"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm/peer"
)

// TestLevel5CommandsGiveTheirRecordedResults regenerates the log of feature level 5, to check that commands are still encoded the same
// way.
func TestLevel5CommandsGiveTheirRecordedResults(t *testing.T) {
	r := newRecorder(t, filepath.Join("testdata", "level-5"))
	r.beforeTheCluster()
	r.levels()
	r.nodes()
	r.settings()
	r.tokens()
	r.secrets()
	r.authority()
	r.rules()
	r.tasks()
	r.triggers()
	r.runs()
	r.chains()
	r.licenses()
	r.seats()
	r.noSeats()
	r.twins()
	r.snapshot("end.snapshot.gz")
	r.files["full.snapshot.gz"] = full(t)
	r.restore("full.snapshot.gz")
	r.limits()
	r.compare()
}

// with returns a changed copy.
func with[T any](v T, change func(*T)) T {
	change(&v)
	return v
}

func many(n int) []string {
	out := make([]string, n)
	for i := range out {
		out[i] = fmt.Sprint("x", i)
	}
	return out
}

var long = strings.Repeat("x", 1000)

// firstCommand returns the command that creates the cluster at level 1.
func firstCommand(now Stamp) *InitCluster {
	return &InitCluster{
		UUID: "00000000-0000-4000-8000-000000000001", Name: "c", Root: []byte("ca"), RecoveryPublic: []byte("r"), Node: node(1),
		JoinToken: JoinToken{ID: "join", Uses: 9, Hash: make([]byte, 32), Expires: now.Add(365 * 24 * time.Hour)},
		Token:     Token{ID: "admin", Name: "admin", Role: RoleAdmin, Hash: make([]byte, 32)},
		DataKey:   DataKey{ID: 1, Wraps: []Wrap{{Node: nodeID(1), Sealed: []byte("w1")}}},
		Secrets:   []Secret{{Name: "ca-key", KeyID: 1, Sealed: []byte("s")}},
	}
}

func (r *recorder) beforeTheCluster() {
	r.no(&RenameCluster{Name: "x"}, &RaiseFeatureLevel{To: 2}, &PutAuthority{Phase: CATrust})
	for _, change := range []func(*Node){
		func(n *Node) { n.ID = "short" }, func(n *Node) { n.Name = "N 1" }, func(n *Node) { n.Class = "other" },
		func(n *Node) { n.Weight = 0 }, func(n *Node) { n.Weight = 1001 },
		func(n *Node) { n.Priority = -1 }, func(n *Node) { n.Priority = 1001 },
		func(n *Node) { n.Tags = many(33) }, func(n *Node) { n.Engines = many(17) },
		func(n *Node) { n.Tags = []string{"A b"} }, func(n *Node) { n.Addr = long },
	} {
		first := firstCommand(StampOf(r.now))
		change(&first.Node)
		r.no(first)
	}
	r.actor = Actor{Kind: ActorLocal, ID: "root", Via: nodeID(1)}
	r.ok(firstCommand(StampOf(r.now)))
	r.no(firstCommand(StampOf(r.now)))
}

// levels raises the feature level from 1 to 5, which changes what the audit log records.
func (r *recorder) levels() {
	r.ok(
		&RenameCluster{Name: "prod"}, &SetSetting{Key: "door.show_node", Value: "true"},
		&CreateToken{ID: "old1", Name: "old", Hash: make([]byte, 32), Role: RoleOperator},
		&PutSecret{Name: "cookie", KeyID: 1, Sealed: []byte("c")},
	)
	r.no(&RemoveNode{ID: nodeID(1)}, &RenameCluster{Name: "Prod!"}, &RaiseFeatureLevel{To: 1}, &RaiseFeatureLevel{To: 5})
	r.actor = Actor{Kind: ActorNode, ID: string(nodeID(1)), Via: nodeID(1)}
	report := &ReportNode{
		ID: nodeID(1), Addr: "10.0.0.1:14747", Door: "10.0.0.1:8080", Version: "v1", FeatureLevel: 5,
		Boot: 2, Nonce: []byte("n"), Engines: []string{"b", "a", "b"}, PublicName: "door.example",
	}
	r.ok(report, report)
	r.no(
		altered(report, func(c *ReportNode) { c.Boot = 1 }), altered(report, func(c *ReportNode) { c.Nonce = nil }),
		altered(report, func(c *ReportNode) { c.ID = nodeID(9) }),
		altered(report, func(c *ReportNode) { c.Door = long }),
	)
	for level := uint32(2); level <= 5; level++ {
		r.actor = Actor{}
		r.ok(&RaiseFeatureLevel{To: level})
		r.actor = Actor{Kind: ActorToken, ID: "admin", Via: nodeID(1), From: "192.0.2.1"}
		r.ok(&SetSetting{Key: "log.level", Value: "debug"}, &UnsetSetting{Key: "log.level"},
			&PutSecret{Name: "cookie", KeyID: 1, Sealed: []byte("c")})
	}
}

// altered returns a pointer to a modified copy of *p.
func altered[T any](p *T, change func(*T)) *T {
	v := with(*p, change)
	return &v
}

func (r *recorder) nodes() {
	admit := func(i int) *AdmitNode {
		return &AdmitNode{
			TokenID: "join", Node: with(node(i), func(n *Node) { n.FeatureLevel = 5 }),
			Wraps: []KeyWrap{{1, Wrap{nodeID(i), []byte("w")}}},
		}
	}
	r.actor = Actor{}
	r.ok(admit(2), admit(2), admit(3), admit(4))
	r.no(
		&AdmitNode{TokenID: "none", Node: node(5)}, &AdmitNode{TokenID: "join"},
		altered(admit(2), func(c *AdmitNode) { c.Node.KeyHash = []byte("other") }),
		altered(admit(5), func(c *AdmitNode) { c.Node.Name = "n2" }),
	)
	r.actor = Actor{Kind: ActorToken, ID: "admin", Via: nodeID(2), From: "192.0.2.1"}
	now := StampOf(r.now)
	create := func(id string, uses int, expires Stamp, replace string) *CreateJoinToken {
		return &CreateJoinToken{ID: id, Hash: make([]byte, 32), Uses: uses, Expires: expires, Replace: replace}
	}
	r.ok(create("once", 1, now.Add(time.Hour), ""), create("soon", 2, now.Add(time.Minute), ""),
		create("gone", 2, now.Add(time.Hour), ""), create("instead", 1, now.Add(time.Hour), "n4"))
	r.no(
		create("x", 1, now.Add(time.Hour), ""), create("none", 0, now.Add(time.Hour), ""),
		create("late", 1, now, ""), create("once", 1, now.Add(time.Hour), ""),
		create("both", 2, now.Add(time.Hour), "n4"), create("whom", 1, now.Add(time.Hour), "n9"), &RevokeJoinToken{ID: "none"},
	)
	r.ok(&RevokeJoinToken{ID: "gone"}, &RevokeJoinToken{ID: "gone"})
	on := func(token string, c *AdmitNode) *AdmitNode { c.TokenID = token; return c }
	r.ok(on("once", admit(5)))
	r.no(on("once", admit(6)), on("gone", admit(6)))
	r.after(time.Minute)
	r.no(on("soon", admit(6)))
	r.ok(on("instead", altered(admit(6), func(c *AdmitNode) { c.Node.Name = "n4" })))
	r.no(admit(4), &RemoveNode{ID: nodeID(4)}, &RemoveNode{ID: nodeID(9)}, &UpdateNode{ID: nodeID(4)})
	r.ok(&RemoveNode{ID: nodeID(6)})

	r.ok(&UpdateNode{ID: nodeID(2), Weight: new(50), Priority: new(3), Tags: new([]string{"b", "a", "b"}), PublicName: new("two.example")})
	r.no(&UpdateNode{ID: nodeID(2), Weight: new(0)}, &UpdateNode{ID: nodeID(2), If: 1}, &UpdateNode{ID: nodeID(2), If: Absent})
	r.ok(&SetNodeState{ID: nodeID(2), State: peer.StateDraining, Until: now.Add(time.Hour), Reason: "disk"},
		&SetNodeState{ID: nodeID(2), State: peer.StateStandby}, &SetNodeState{ID: nodeID(2), State: peer.StateActive})
	r.no(
		&SetNodeState{ID: nodeID(2), State: "asleep"}, &SetNodeState{ID: nodeID(2), State: peer.StateActive, Reason: long},
		&SetNodeState{ID: nodeID(9), State: peer.StateActive},
		&SetNodeState{ID: nodeID(2), State: peer.StateStandby, Reason: ReasonLicense},
		&SetNodeState{ID: nodeID(2), State: peer.StateStandby, Reason: ReasonReplaced},
		&SetNodeState{ID: nodeID(2), State: peer.StateStandby, Reason: ReasonDrained},
		&SetNodeState{ID: nodeID(2), State: peer.StateActive, If: 1},
	)
	drain := r.ok(&DrainNode{ID: nodeID(2), Then: peer.StateStandby, Reason: "disk"}).Revision
	r.no(&DrainNode{ID: nodeID(2), Then: peer.StateActive}, &DrainNode{ID: nodeID(9), Then: peer.StateStandby},
		&EndDrain{ID: nodeID(2), Drain: 1}, &EndDrain{ID: nodeID(9)})
	r.ok(&EndDrain{ID: nodeID(2), Drain: drain}, &OfferWork{ID: nodeID(2), Slots: 4, Programs: []string{"b", "a", "b"}})
	r.no(&OfferWork{ID: nodeID(9)}, &OfferWork{ID: nodeID(2)}, &OfferWork{ID: nodeID(2), Slots: MaxSlots + 1},
		&OfferWork{ID: nodeID(2), Slots: 1, Programs: []string{"a b"}})

	r.ok(&PromoteNode{ID: nodeID(2), Instead: nodeID(3), Drain: true}, &PromoteNode{ID: nodeID(3)},
		&SetNodeState{ID: nodeID(2), State: peer.StateStandby}, &PromoteNode{ID: nodeID(2), Instead: nodeID(5)})
	r.no(&PromoteNode{ID: nodeID(2)}, &PromoteNode{ID: nodeID(9)}, &PromoteNode{ID: nodeID(5), Instead: nodeID(9)})
	r.ok(&SetNodeState{ID: nodeID(3), State: peer.StateDraining, Reason: "disk"}, &PromoteNode{ID: nodeID(5), Instead: nodeID(3)})
	r.no(&PromoteNode{ID: nodeID(3), Instead: nodeID(3)})
	r.ok(&SetNodeState{ID: nodeID(3), State: peer.StateActive})
}

// settings sets each setting to an invalid value and to its default.
func (r *recorder) settings() {
	var defaults []Pair
	for _, s := range settingsAt(5) {
		r.no(&SetSetting{Key: s.Key, Value: "\x01"})
		if s.Type != TypeSecret {
			defaults = append(defaults, Pair{s.Key, s.Default})
		}
	}
	for _, p := range []Pair{
		{"door.show_node", "T"}, {"session.scope", "Document"}, {"session.idle_timeout", "90m"}, {"session.idle_timeout", "3600s"}, {"door.max_body_bytes", "10MiB"}, {"scheduler.history", "5"},
		{"door.trusted_networks", " 10.1.2.3/8 , 192.0.2.1,2001:db8::1/32"}, {"door.access_log_redact", "a, b ,,c"}, {"scheduler.pause", " moving "}, {"scheduler.pause", ""},
	} {
		r.ok(&SetSetting{Key: p.Key, Value: p.Value})
	}
	at := r.ok(&SetSetting{Key: "log.level", Value: "warn"}).Revision
	r.ok(&SetSetting{Key: "log.level", Value: "error", If: Match(at)}, &UnsetSetting{Key: "engine.health_passes"})
	r.no(
		&SetSetting{Key: "log.level", Value: "warn", If: Match(at)}, &SetSetting{Key: "log.level", Value: "warn", If: Absent},
		&SetSetting{Key: "placement.strategy", Value: "user", If: 1},
		&SetSetting{Key: "log.levle", Value: "warn"}, &SetSetting{Key: "scope", Value: "x"},
		&SetSetting{Key: "nothing-like-it", Value: "x"}, &SetSetting{Key: "log.level", Value: strings.Repeat("x", 17<<10)},
		&SetSetting{Key: "scheduler.history", Value: "0"}, &SetSetting{Key: "scheduler.history", Value: "100001"},
		&SetSetting{Key: "session.idle_timeout", Value: "999ms"},
		&UnsetSetting{Key: "log.levle"}, &UnsetSetting{Key: "log.level", If: Match(at)},
		&ImportSettings{Pairs: []Pair{{"log.level", "info"}, {"log.level", "info"}}},
		&ImportSettings{Pairs: []Pair{{"log.level", "loud"}}},
		&SealSetting{Key: "log.levle"}, &SealSetting{Key: "log.level", Sealed: []byte("x")},
		&SealSetting{Key: "user.jwt_secret", KeyID: 9, Sealed: []byte("x")},
		&SealSetting{Key: "user.jwt_secret", KeyID: 1, Sealed: []byte("x"), If: 1},
	)
	r.ok(&SealSetting{Key: "user.jwt_secret", KeyID: 1, Sealed: []byte("x")}, &ImportSettings{Pairs: defaults},
		&ImportSettings{Pairs: []Pair{{"log.level", "info"}}, Reset: true}, &UnsetSetting{Key: "user.jwt_secret"})
}

func (r *recorder) tokens() {
	now, hash := StampOf(r.now), make([]byte, 32)
	r.ok(&CreateToken{ID: "view", Name: "view", Hash: hash, Role: RoleViewer, Expires: now.Add(time.Hour)})
	r.no(
		&CreateToken{ID: "x", Hash: hash}, &CreateToken{ID: "made", Name: "M", Hash: hash},
		&CreateToken{ID: "made", Name: "m", Hash: hash, Role: RoleRunner},
		&CreateToken{ID: "made", Name: "m", Hash: hash, Role: RoleViewer, Expires: now},
		&CreateToken{ID: "view", Name: "m", Hash: hash, Role: RoleViewer},
	)
	for _, role := range rolesAt(5) {
		r.ok(&IssueToken{ID: "of-" + string(role), Name: "n", Hash: hash, Role: role})
	}
	part := &IssueToken{
		ID: "part", Name: "part", Hash: hash, Role: RoleScheduler,
		Documents: []string{"b*", "a", "b*"}, Tags: []string{"gpu"}, Tasks: []string{"load-*"},
	}
	r.ok(part, &IssueToken{ID: "next", Hash: hash, Replaces: "part", Overlap: time.Hour},
		&IssueToken{ID: "last", Hash: hash, Replaces: "next"}, &SignOut{ID: "last"})
	changed := func(change func(*IssueToken)) *IssueToken {
		return altered(part, func(c *IssueToken) { c.ID = "other"; change(c) })
	}
	r.no(
		&IssueToken{ID: "x", Hash: hash}, part, changed(func(c *IssueToken) { c.Expires = now }),
		changed(func(c *IssueToken) { c.Name = "" }), changed(func(c *IssueToken) { c.Role = "king" }),
		changed(func(c *IssueToken) { c.Role = RoleAdmin }), changed(func(c *IssueToken) { c.Tags = many(MaxScope + 1) }),
		changed(func(c *IssueToken) { c.Tasks = []string{""} }), changed(func(c *IssueToken) { c.Tags = []string{"A"} }),
		&IssueToken{ID: "other", Hash: hash, Replaces: "none"}, &IssueToken{ID: "other", Hash: hash, Replaces: "next"},
		&IssueToken{ID: "other", Hash: hash, Replaces: "last", Name: "n"},
		&RevokeToken{ID: "none"}, &SignOut{ID: "none"}, &NoteUses{Node: nodeID(1), Uses: make([]Use, MaxEntryItems+1)},
	)
	r.ok(&RevokeToken{ID: "view"}, &RevokeToken{ID: "view"},
		&NoteUses{Node: nodeID(1), Uses: []Use{{"last", now, "192.0.2.7"}, {"none", now, ""}, {"last", now - 1, ""}}})
}

func (r *recorder) secrets() {
	r.ok(&PutDataKey{KeyID: 2, Wraps: []Wrap{{nodeID(2), []byte("b")}, {nodeID(1), []byte("a")}}},
		&PutDataKey{KeyID: 2, Wraps: []Wrap{{nodeID(2), []byte("c")}}}, &PutSecret{Name: "x", KeyID: 2, Sealed: []byte("x")})
	r.no(
		&PutDataKey{KeyID: 3}, &PutDataKey{KeyID: 3, Wraps: []Wrap{{Node: nodeID(9)}}}, &PutSecret{},
		&PutSecret{Name: "x", KeyID: 9, Sealed: []byte("x")}, &PutSecret{Name: "x", KeyID: 2, Sealed: []byte("x"), If: 1},
		&RemoveSecret{Name: "none"}, &RemoveSecret{Name: "x", If: 1}, &RemoveDataKey{KeyID: 9}, &RemoveDataKey{KeyID: 2},
	)
	r.ok(&RemoveSecret{Name: "x"}, &RemoveDataKey{KeyID: 2})
	r.no(&RemoveDataKey{KeyID: 1})
	r.ok(&SealTaskSecret{Name: "hook", KeyID: 1, Sealed: []byte("x")},
		&SealTaskSecret{Name: "other", KeyID: 1, Sealed: []byte("x")}, &ForgetTaskSecret{Name: "other"})
	r.no(
		&SealTaskSecret{Name: "A"}, &SealTaskSecret{Name: "hook"}, &SealTaskSecret{Name: "hook", KeyID: 9, Sealed: []byte("x")},
		&SealTaskSecret{Name: "hook", KeyID: 1, Sealed: []byte("x"), If: 1},
		&ForgetTaskSecret{Name: "other"}, &ForgetTaskSecret{Name: "hook", If: 1},
	)
}

func (r *recorder) authority() {
	r.ok(&ReplaceCA{})
	at := Match(r.f.View().Authority().Modified)
	r.no(
		&ReplaceCA{}, &PutAuthority{Phase: CATrust, If: 1}, &PutAuthority{Phase: CATrust, If: at},
		&PutAuthority{Phase: CATrust, Roots: make([][]byte, MaxRoots+1)},
		&PutAuthority{Phase: CATrust, Roots: [][]byte{[]byte("ca")}, Keys: []Secret{{Name: "k", KeyID: 9, Sealed: []byte("s")}}},
	)
	sum := bytes.Repeat([]byte{7}, 32)
	r.ok(
		&PutAuthority{
			Phase: CATrust, Roots: [][]byte{[]byte("ca"), []byte("new")},
			Keys: []Secret{{Name: "ca-key-new", KeyID: 1, Sealed: []byte("s")}}, If: at,
		},
		&ReportCredential{ID: nodeID(1), Issuer: sum, Trusts: [][]byte{sum}, From: 1, Until: 2},
		&ReportCredential{ID: nodeID(1), Issuer: sum, Trusts: [][]byte{sum, sum}, From: 1, Until: 2},
		&PutAuthority{Phase: CADone, Roots: [][]byte{[]byte("new")}, Remove: []string{"ca-key", "none"}},
		&ReplaceCA{}, &PutAuthority{Phase: CADone, Roots: [][]byte{[]byte("new")}},
	)
	r.no(&ReportCredential{ID: nodeID(9)}, &ReportCredential{ID: nodeID(1)},
		&ReportCredential{ID: nodeID(1), Issuer: sum, Trusts: [][]byte{nil}})
}

func (r *recorder) rules() {
	rule := Rule{Name: "gpu", Resource: "App_*", Condition: `node.name = "n1"`, Priority: 3, Comment: "c"}
	run := with(rule, func(r *Rule) { r.Name, r.Action = "run", RuleRun })
	at := r.ok(&PutRule{Rule: rule}).Revision
	r.ok(&PutRule{Rule: rule, If: Match(at)}, &PutRule{Rule: run, If: Absent})
	for _, change := range []func(*Rule){
		func(r *Rule) { r.Name = "" }, func(r *Rule) { r.Resource = "" }, func(r *Rule) { r.Condition = " " },
		func(r *Rule) { r.Condition = "\xff" }, func(r *Rule) { r.Comment = long },
		func(r *Rule) { r.Priority = -1 }, func(r *Rule) { r.Action = "jump" },
	} {
		r.no(&PutRule{Rule: with(rule, change)})
	}
	r.no(&PutRule{Rule: rule, If: Match(at)}, &RemoveRule{Name: "none"}, &RemoveRule{Name: "gpu", If: Match(at)})
	r.ok(&RemoveRule{Name: "run"})
}

func (r *recorder) tasks() {
	plain := Task{
		Name: "plain", Document: "sales", Cron: "0 2 * * *", Zone: "Europe/Vienna", Attempts: 3, Timeout: time.Minute, CatchUp: time.Hour,
	}
	call := Task{
		Name: "call", Action: ActionHTTP,
		Call: Call{
			Method: "POST", URL: "https://example.com/",
			Header: []Pair{{"Authorization", "Bearer ${secret:hook}"}}, Body: "b", Status: []int{200},
		},
		Every: time.Hour, Attempts: 1, Timeout: time.Minute, CatchUp: time.Hour, Priority: 5, Labels: []string{"l"},
		NotWhile: []Window{{"0 22 * * sat", 6 * time.Hour}}, Overlap: OverlapQueue, Missed: MissedSkip,
	}
	program := Task{
		Name: "program", Action: ActionExec, Program: "tidy", Every: time.Hour, Attempts: 1,
		Timeout: time.Minute, CatchUp: time.Hour, Tag: "gpu", Spread: SpreadInTurn,
	}
	at := r.ok(&PutTask{Task: plain}).Revision
	r.ok(&PutTask{Task: call}, &PutTask{Task: program, If: Absent},
		&PutTask{Task: with(plain, func(t *Task) { t.Cron = "0 3 * * *" }), If: Match(at)})
	for _, change := range []func(*Task){
		func(t *Task) { t.Name = "" }, func(t *Task) { t.Action = "dance" }, func(t *Task) { t.Document = "" },
		func(t *Task) { t.Action = ActionHTTP }, func(t *Task) { t.Document, t.Action = "", ActionHTTP },
		func(t *Task) { t.Program = "p" }, func(t *Task) {
			t.Document, t.Action, t.Call.URL, t.Call.Body = "", ActionHTTP, "u", strings.Repeat("x", maxCallBytes)
		},
		func(t *Task) { t.Every = time.Hour }, func(t *Task) { t.Cron = "" },
		func(t *Task) { t.Cron, t.Every = "", time.Millisecond }, func(t *Task) { t.Zone = long },
		func(t *Task) { t.Attempts = 0 }, func(t *Task) { t.Timeout = 0 },
		func(t *Task) { t.CatchUp = 0 }, func(t *Task) { t.Priority = -1 },
		func(t *Task) { t.Overlap = "x" }, func(t *Task) { t.Missed = "x" }, func(t *Task) { t.Spread = "x" },
		func(t *Task) { t.Tag = "A" }, func(t *Task) { t.Labels = many(maxLabels + 1) },
		func(t *Task) { t.NotWhile = []Window{{"0 22 * * sat", time.Second}} },
		func(t *Task) {
			t.Document, t.Action, t.Call = "", ActionHTTP, Call{URL: "u", Header: []Pair{{"h", "${secret:none}"}}}
		},
	} {
		r.no(&PutTask{Task: with(plain, change)})
	}
	r.no(&ForgetTaskSecret{Name: "hook"}, &PutTask{Task: plain, If: Match(at)},
		&RemoveTask{Name: "none"}, &RemoveTask{Name: "plain", If: Match(at)})
	r.no(&PauseTask{Name: "none"}, &PauseTask{Name: "plain", If: Match(at)},
		&PauseTask{Name: "plain", Reason: long}, &RequestRun{Task: "none"})
	r.ok(&PauseTask{Name: "plain", Paused: true, Reason: "month end"})
	r.no(&ClaimOccurrence{OccurrenceID: OccurrenceID{"plain", StampOf(r.now)}, Attempt: 1, Node: nodeID(1)})
	r.ok(&PauseTask{Name: "plain"}, &RequestRun{Task: "plain"}, &RemoveTask{Name: "plain"}, &RemoveTask{Name: "program"})
}

func (r *recorder) triggers() {
	bad := func(g ...Trigger) *PutTask {
		return &PutTask{Task: with(task("t"), func(t *Task) { t.Triggers = g })}
	}
	r.ok(&PutTask{Task: task("a", "cron 30 2 * * 1-5", "every 1h from 2030-01-01T00:00:00Z",
		"once 2030-01-31T06:00:00Z", "continuous 30s until 2031-01-01T00:00:00Z off", "external")})
	r.ok(&PutTask{Task: task("b", "after a", "after a failed off")}, &PutTask{Task: task("c", "all-of a b within 2h", "after b any")})
	r.no(
		bad(Trigger{Kind: "moon"}), bad(Trigger{Kind: TriggerCron}), bad(Trigger{Kind: TriggerEvery}),
		bad(Trigger{Kind: TriggerOnce}), bad(Trigger{Kind: TriggerContinuous, Every: 60 * 24 * time.Hour}),
		bad(Trigger{Kind: TriggerAfter}), bad(Trigger{Kind: TriggerAllOf, Every: time.Hour, Tasks: []string{"a"}}),
		bad(Trigger{Kind: TriggerAllOf, Every: time.Hour, Tasks: []string{"a", "a"}}),
		bad(Trigger{Kind: TriggerAfter, Tasks: []string{"a"}, On: "lost"}),
		bad(Trigger{Kind: TriggerExternal, Every: time.Hour}), bad(make([]Trigger, maxTriggers+1)...),
		&PutTask{Task: task("t", "continuous 1s", "continuous 2s")}, &PutTask{Task: task("t", "after t")},
		&PutTask{Task: task("t", "after none")}, &PutTask{Task: task("a", "after b")}, &RemoveTask{Name: "a"},
	)
}

// runs exercises the life cycle of occurrences.
func (r *recorder) runs() {
	r.ok(&PutTask{Task: with(task("run"), func(t *Task) { t.Every, t.Attempts = time.Second, 2 })})
	r.after(10 * time.Second)
	due := func(ago time.Duration) OccurrenceID { return OccurrenceID{"run", StampOf(r.now.Add(-ago))} }
	id := due(9 * time.Second)
	claim := func(id OccurrenceID, attempt int) *ClaimOccurrence {
		return &ClaimOccurrence{OccurrenceID: id, Attempt: attempt, Node: nodeID(1), Engine: "a"}
	}
	fence := r.ok(claim(id, 1)).Revision
	r.no(
		claim(OccurrenceID{"none", 1}, 1), altered(claim(id, 1), func(c *ClaimOccurrence) { c.Node = nodeID(9) }), claim(id, 1),
		claim(due(time.Second), 2), claim(due(time.Second), 1), claim(due(time.Hour), 1), claim(due(-time.Hour), 1),
		&StartOccurrence{id, 1, nodeID(1)}, &StartOccurrence{OccurrenceID: due(time.Hour)},
		&RenewOccurrence{id, fence, nodeID(1)}, &FinishOccurrence{OccurrenceID: id, Fence: fence, Node: nodeID(1)},
		&LoseOccurrence{OccurrenceID: due(time.Hour)}, &LoseOccurrence{OccurrenceID: id, Fence: 1},
		&SkipOccurrence{OccurrenceID: id, State: OccurrenceFailed},
		&SkipOccurrence{OccurrenceID: OccurrenceID{"none", 1}, State: OccurrenceMissed},
		&SkipOccurrence{OccurrenceID: id, State: OccurrenceMissed},
		&SkipOccurrence{OccurrenceID: due(time.Hour), State: OccurrenceMissed},
		&SkipOccurrence{OccurrenceID: due(-time.Hour), State: OccurrenceMissed},
	)
	r.ok(&StartOccurrence{id, fence, nodeID(1)}, &RenewOccurrence{id, fence, nodeID(1)})
	r.no(&LoseOccurrence{OccurrenceID: id, Fence: fence})
	r.ok(&FinishOccurrence{OccurrenceID: id, Fence: fence, Node: nodeID(1), Error: "no such file", Output: "o", Rows: 3, Took: time.Second})
	r.no(claim(id, 2))
	r.after(2 * time.Second)
	fence = r.ok(claim(id, 2)).Revision
	r.ok(&StartOccurrence{id, fence, nodeID(1)})
	r.after(LeaseLost)
	r.ok(&LoseOccurrence{OccurrenceID: id, Fence: fence, Reason: "node n1 was lost"},
		&SkipOccurrence{OccurrenceID: due(5 * time.Second), State: OccurrenceSkipped, Reason: "busy"})

	by := func() OccurrenceID { // requests a manual run
		r.ok(&RequestRun{Task: "run"})
		open := r.f.View().OpenOf("run")
		return open[len(open)-1].ID()
	}
	one, two, three := by(), by(), by()
	r.ok(&CancelOccurrence{OccurrenceID: one, Reason: "no need"}, &CancelOccurrence{OccurrenceID: two})
	fence = r.ok(claim(three, 1)).Revision
	r.ok(&StartOccurrence{three, fence, nodeID(1)})
	r.no(&CancelOccurrence{OccurrenceID: one}, &CancelOccurrence{OccurrenceID: due(time.Hour)},
		&CancelOccurrence{OccurrenceID: three, GiveUp: true}, &CancelOccurrence{OccurrenceID: three, Reason: long})
	r.ok(&FinishOccurrence{OccurrenceID: three, Fence: fence, Node: nodeID(1), Error: "no luck"},
		&CancelOccurrence{OccurrenceID: three, GiveUp: true})
	four := by()
	fence = r.ok(claim(four, 1)).Revision
	r.ok(&StartOccurrence{four, fence, nodeID(1)}, &CancelOccurrence{OccurrenceID: four},
		&FinishOccurrence{OccurrenceID: four, Fence: fence, Node: nodeID(1), Succeeded: false})
	r.ok(slices.Repeat([]Command{&RequestRun{Task: "run"}}, maxRequested)...)
	r.no(&RequestRun{Task: "run"})
	r.ok(&SetSetting{Key: "scheduler.history", Value: "2"}, &RemoveTask{Name: "run"})
}

// chains exercises dependent tasks and spread tasks.
func (r *recorder) chains() {
	r.ok(&SetSetting{Key: "scheduler.history", Value: "1000"},
		&PutTask{Task: with(task("a", "external", "continuous 1m"), func(t *Task) { t.Spread = SpreadInTurn })})
	values := func(p ...Pair) *RequestRun { return &RequestRun{Task: "a", External: true, Values: p} }
	r.no(
		values(Pair{"A", ""}), values(Pair{"a", "\xff"}),
		values(Pair{"a", strings.Repeat("x", maxValueBytes)}), &RequestRun{Task: "b", External: true},
		&SpreadOccurrence{OccurrenceID: OccurrenceID{"none", 1}},
		&SpreadOccurrence{OccurrenceID: OccurrenceID{"b", 1}, Places: []Place{{nodeID(1), "a"}}},
	)
	places := []Place{{nodeID(1), "a"}, {nodeID(2), "builtin"}}
	run := func() {
		r.ok(values(Pair{"region", "north"}))
		i := slices.IndexFunc(r.f.View().OpenOf("a"), func(o *Occurrence) bool { return o.Cause == CauseExternal })
		id := r.f.View().OpenOf("a")[i].ID()
		r.no(&SpreadOccurrence{OccurrenceID: id, Places: []Place{places[0], places[0]}},
			&SpreadOccurrence{OccurrenceID: id, Places: []Place{{Node: nodeID(9)}}})
		r.ok(&SpreadOccurrence{OccurrenceID: id, Places: places})
		r.no(&SpreadOccurrence{OccurrenceID: id, Places: places},
			&ClaimOccurrence{OccurrenceID: id, Attempt: 1, Node: nodeID(3), Engine: "builtin"})
		for _, o := range r.f.View().OpenOf("a") {
			if o.Of != id.Due {
				continue
			}
			fence := r.ok(&ClaimOccurrence{OccurrenceID: o.ID(), Attempt: 1, Node: o.Only.Node, Engine: o.Only.Engine}).Revision
			if o.ID() == id {
				r.no(&ClaimOccurrence{
					OccurrenceID: OccurrenceID{"a", id.Due + 1}, Attempt: 1, Node: places[1].Node, Engine: places[1].Engine,
				})
			}
			r.ok(&StartOccurrence{o.ID(), fence, o.Only.Node},
				&FinishOccurrence{OccurrenceID: o.ID(), Fence: fence, Node: o.Only.Node, Succeeded: true})
		}
	}
	run()
	run() // This run ends while the dependent run that the first one triggered has not started yet.
	r.ok(&PauseTask{Name: "b", Paused: true, Reason: "r"}, &PauseTask{Name: "a", Paused: true, Reason: "r"})
	r.no(values())
	r.ok(&PauseTask{Name: "a"})
	run()
	o := r.f.View().OpenOf("b")[0].ID()
	fence := r.ok(&ClaimOccurrence{OccurrenceID: o, Attempt: 1, Node: nodeID(1), Engine: "a"}).Revision
	r.ok(&StartOccurrence{o, fence, nodeID(1)},
		&FinishOccurrence{OccurrenceID: o, Fence: fence, Node: nodeID(1), Succeeded: true}, &PauseTask{Name: "b"})
	due := r.f.View().OpenOf("a")[0].ID()
	r.after(time.Minute)
	fence = r.ok(&ClaimOccurrence{OccurrenceID: due, Attempt: 1, Node: nodeID(1)}).Revision
	r.ok(&StartOccurrence{due, fence, nodeID(1)}, &SetSetting{Key: "scheduler.pause", Value: "moving"},
		&FinishOccurrence{OccurrenceID: due, Fence: fence, Node: nodeID(1), Succeeded: true})
	r.no(values())
	r.ok(&SetSetting{Key: "scheduler.pause", Value: ""}, &PutTask{Task: task("a", "continuous 2m")})
}

func license(until Stamp, terms ...Term) *ApplyLicense {
	return &ApplyLicense{Text: "synthetic", Serial: "1234", Terms: terms, Until: until, KeyID: 1, Sealed: []byte("s")}
}

func (r *recorder) licenses() {
	r.no(&AssignSeat{Kind: SeatNamed, User: "ann"}, &ReportTwin{License: 1}, &ApplyLicense{},
		&ApplyLicense{Terms: []Term{{Kind: SeatNamed}}})
	r.no(
		&ApplyLicense{Text: "t"}, license(0, Term{Kind: "chair"}),
		license(0, Term{Kind: SeatNamed, Count: -1}), license(0, Term{Kind: SeatNamed, From: 2, Until: 1}),
		altered(license(0), func(c *ApplyLicense) { c.KeyID = 9 }), altered(license(0), func(c *ApplyLicense) { c.If = 1 }),
	)
	r.ok(&SetNodeState{ID: nodeID(5), State: peer.StateStandby}, license(0, Term{Kind: CountNodes, Count: 2}))
	r.no(&SetNodeState{ID: nodeID(5), State: peer.StateActive}, &PromoteNode{ID: nodeID(5)})
	witness := node(7)
	witness.Engines = nil
	// The witness gains an engine, which exceeds the license's node limit.
	r.ok(&AdmitNode{TokenID: "join", Node: witness}, &ReportNode{ID: nodeID(7), Addr: "a:1", Boot: 1, Engines: []string{"e"}})
	r.ok(&ApplyLicense{})
}

func (r *recorder) seats() {
	r.ok(license(0, Term{Kind: SeatNamed, Count: 2}, Term{Kind: SeatDocument, Count: 1},
		Term{Kind: SeatSession, Count: 2}, Term{Kind: SeatUsage, Count: 2}, Term{Kind: CountNodes, Count: 9}))
	r.ok(take(1, "ann", "sales"), take(1, "ann", "sales"), take(2, "ann", "stock"), take(3, "ben", "sales"),
		take(4, "cat", "sales"), take(5, "cat", "stock"), take(6, "dan", ""), take(7, "eve", ""), take(10, "", ""))
	r.no(
		take(9, "fay", "sales"), take(9, "", ""), altered(take(9, "ann", ""), func(c *TakeSeat) { c.Machine = "elsewhere" }),
		altered(take(9, "ann", ""), func(c *TakeSeat) { c.Node = nodeID(9) }), take(9, long, ""),
		&AssignSeat{Kind: SeatSession, User: "ann"}, &AssignSeat{Kind: SeatNamed},
		&AssignSeat{Kind: SeatNamed, User: "ann", Document: "d"},
		&AssignSeat{Kind: SeatNamed, User: "ann"}, &AssignSeat{Kind: SeatNamed, User: "fay"},
		&ReleaseSeat{Kind: SeatNamed}, &ReleaseSeat{Kind: SeatNamed, User: "fay"}, &ReleaseSeat{Kind: SeatNamed, User: "ann", If: 1},
		&FreeDocument{}, &FreeDocument{Document: "none"}, &LeaseSeats{Node: nodeID(1), For: 26 * time.Hour},
		&LeaseSeats{Node: nodeID(9)}, &LeaseSeats{Node: nodeID(1), Session: 9, For: time.Hour},
		&RenewPass{Session: sessionID(99), Node: nodeID(1)}, &MoveSeats{Seats: make([]SeatAt, MaxSeatItems+1)},
		&LeaveSeats{Sessions: make([]SessionID, MaxSeatItems+1)},
	)
	r.ok(&MoveSeats{Node: nodeID(2), Seats: []SeatAt{{sessionID(1), "builtin"}, {sessionID(99), "builtin"}}},
		&RenewPass{Session: sessionID(1), Node: nodeID(2)}, &RenewPass{Session: sessionID(7), Node: nodeID(1)})
	r.after(time.Hour)
	r.no(&RenewPass{Session: sessionID(7), Node: nodeID(1)})
	leave := func(node int, sessions ...int) *LeaveSeats {
		c := &LeaveSeats{Node: nodeID(node)}
		for _, n := range sessions {
			c.Sessions = append(c.Sessions, sessionID(n))
		}
		return c
	}
	r.ok(leave(1, 1, 2, 4), leave(2, 1), &ReleaseSeat{Kind: SeatNamed, User: "ann"},
		&FreeDocument{Document: "sales"}, leave(1, 5, 6), take(8, "cat", ""), leave(1, 8), take(8, "cat", ""))
	r.no(&ReleaseSeat{Kind: SeatNamed, User: "ann"})
	r.ok(&AssignSeat{Kind: SeatNamed, User: "ann"}, &ReleaseSeat{Kind: SeatNamed, User: "ann"},
		&LeaseSeats{Node: nodeID(1), Session: 1, For: time.Hour}, &LeaseSeats{Node: nodeID(1), For: time.Hour})
	r.after(27 * 24 * time.Hour)
	r.ok(&AssignSeat{Kind: SeatNamed, User: "fay"}, leave(1, 3, 7, 8))
	r.after(2 * 24 * time.Hour)
	r.ok(&AssignSeat{Kind: SeatDocument, User: "gus", Document: "sales"},
		&LeaseSeats{Node: nodeID(1), Session: 2, Usage: 1, For: time.Hour}, take(20, "", ""), take(21, "", ""), take(22, "", ""))
	r.ok(altered(leave(1, 22), func(c *LeaveSeats) { c.Unused = true }))
	r.after(2 * time.Hour)
	r.ok(take(23, "", ""), take(24, "", ""))
	r.after(2 * time.Hour)
}

// noSeats records the messages for users who get no seat.
func (r *recorder) noSeats() {
	now := StampOf(r.now)
	r.ok(&ApplyLicense{}, &SetSetting{Key: "license.required", Value: "true"})
	r.no(take(30, "", ""), &RenewPass{Session: sessionID(24), Node: nodeID(1)})
	r.ok(&SetSetting{Key: "license.required", Value: "false"}, take(30, "", ""))
	for _, l := range []*ApplyLicense{
		license(now-1, Term{Kind: SeatNamed, Count: 1}), license(0, Term{Kind: SeatNamed, Count: 1, From: now.Add(72 * time.Hour)}),
		license(0, Term{Kind: SeatNamed, Count: 1, From: now.Add(time.Minute)}),
		license(0, Term{Kind: SeatNamed, Count: 1}), license(0, Term{Kind: CountNodes, Count: 1}, Term{Kind: SeatUsage, Count: 0}),
		license(0, Term{Kind: SeatUsage, Count: 1}), license(0, Term{Kind: CountTokens, Count: 1}),
		license(0, Term{Kind: SeatDocument, Count: 1}, Term{Kind: SeatSession, Count: 1},
			Term{Kind: SeatUsage, Count: 1}, Term{Kind: CountTokens, Count: 2}),
	} {
		r.ok(l)
		for i := range 24 { // until no seat is left
			if r.try(take(40+i, "", "")).Code != "" {
				break
			}
		}
		r.ok(&LeaveSeats{Node: nodeID(1), Sessions: []SessionID{sessionID(40), sessionID(41), sessionID(42)}})
		r.try(take(70, "hal", "sales"))
	}
}

func (r *recorder) twins() {
	r.ok(license(0, Term{Kind: SeatSession, Count: 99}))
	number := r.f.View().License().Number
	now := r.f.View().now
	twin := &ReportTwin{Node: string(nodeID(1)), License: number, Cluster: "other", Name: "theirs", Born: 1, Authority: []byte("a")}
	r.ok(twin, &SetSetting{Key: "license.duplicate", Value: "enforce"})
	r.after(TwinGrace)
	r.ok(twin)
	r.no(take(80, "", ""), altered(twin, func(c *ReportTwin) { c.License-- }), altered(twin, func(c *ReportTwin) { c.Cluster = "" }),
		altered(twin, func(c *ReportTwin) { c.Cluster = r.f.View().Cluster().UUID }))
	r.ok(altered(twin, func(c *ReportTwin) { c.Gone = true }),
		altered(twin, func(c *ReportTwin) { c.Cluster, c.Born = "younger", now }), take(81, "", ""))
}

// full returns the snapshot of a cluster that is at all its limits and has been recovered once after losing its quorum.
func full(t *testing.T) []byte {
	r := newRecorder(t, "")
	first := firstCommand(StampOf(r.now))
	first.Node.FeatureLevel = 5
	first.JoinToken.Uses = 2 * MaxNodes
	r.ok(first, license(0, Term{Kind: SeatNamed, Count: 9}, Term{Kind: SeatDocument, Count: 1}, Term{Kind: CountNodes, Count: 9}),
		take(1, "ann", ""))
	_, err := r.f.RecoverAlone(nodeID(1), StampOf(r.now), r.actor)
	testkit.OK(t, err)
	txn, m := r.f.db.Txn(true), Meta{1, 1}
	put := func(n int, table string, row func(name string) any) {
		for i := count(txn, table); i < n; i++ {
			testkit.OK(t, txn.Insert(table, row(fmt.Sprintf("x%05d", i))))
		}
	}
	put(MaxNodes, tableNodes, func(name string) any { return &Node{Meta: m, ID: peer.ID(name), Name: name} })
	put(MaxTokens, tableTokens, func(name string) any { return &Token{Meta: m, ID: name, Name: name} })
	put(MaxTokens, tableJoinTokens, func(name string) any { return &JoinToken{Meta: m, ID: name} })
	put(MaxTasks, tableTasks, func(name string) any { return &Task{Meta: m, Name: name} })
	put(MaxRules, tableRules, func(name string) any { return &Rule{Meta: m, Name: name} })
	put(maxTwins, tableTwins, func(name string) any { return &LicenseTwin{Meta: m, Cluster: name, Last: 1 << 62} })
	put(count(txn, tableSecrets)+MaxTaskSecrets, tableSecrets, func(name string) any { return &Secret{Meta: m, Name: TaskSecret(name)} })
	ann := *get[*Assignment](txn, tableAssignments, assignmentKey(SeatNamed, "ann", ""))
	ann.Open = MaxAssignmentSessions
	testkit.OK(t, txn.Insert(tableAssignments, &ann))
	txn.Commit()
	r.f.publish()
	r.snapshot("")
	return r.files[""]
}

// limits exceeds each limit by one, and then sends the commands that make room.
func (r *recorder) limits() {
	later, hash := StampOf(r.now.Add(time.Hour)), make([]byte, 32)
	late := r.item(&RenameCluster{Name: "late"})
	late.Known = 1
	entry, err := EncodeEntry(Entry{Now: StampOf(r.now), Items: []Item{late}})
	testkit.OK(r.t, err)
	r.enter(entry)
	r.no(
		&AdmitNode{TokenID: "join", Node: node(2)}, &CreateJoinToken{ID: "more", Hash: hash, Uses: 1, Expires: later},
		&CreateToken{ID: "more", Name: "n", Hash: hash, Role: RoleViewer},
		&IssueToken{ID: "more", Name: "n", Hash: hash, Role: RoleViewer}, &PutTask{Task: task("more", "external")},
		&PutRule{Rule: Rule{Name: "more", Resource: "*", Condition: "true"}},
		&ReportTwin{License: 1, Cluster: "more"}, &SealTaskSecret{Name: "more", KeyID: 1, Sealed: []byte("s")}, take(2, "ann", ""),
	)
	r.ok(&RevokeToken{ID: "x00100"}, &IssueToken{ID: "more", Name: "n", Hash: hash, Role: RoleViewer},
		license(0, Term{Kind: SeatSession, Count: 1}), take(3, "", ""))
	r.no(take(4, "", ""))
}
