package fsm

import (
	"bytes"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

// ready returns a cluster at the newest feature level.
func ready(t *testing.T) *replica {
	r := newReplica(t)
	n := node(1)
	n.FeatureLevel = FeatureLevel
	r.must(&InitCluster{
		UUID: "u", Name: "c", Root: []byte("ca"), Node: n, JoinToken: JoinToken{ID: "join", Uses: 2, Hash: make([]byte, 32), Expires: StampOf(r.now.Add(time.Hour))},
		Token:   Token{ID: "admin", Name: "admin", Role: RoleAdmin, Hash: make([]byte, 32)},
		DataKey: DataKey{ID: 1, Wraps: []Wrap{{Node: nodeID(1), Sealed: []byte("w1")}}}, Secrets: []Secret{{Name: "ca-key", KeyID: 1, Sealed: []byte("s")}},
	})
	return r
}

func TestIssueAndReplaceToken(t *testing.T) {
	r, hash := ready(t), make([]byte, 32)
	issue := func(id string) *IssueToken { return &IssueToken{ID: id, Name: "ci", Hash: hash, Role: RoleRunner} }
	first := issue("first")
	first.Documents, first.Tags = []string{"b*", "a", "a"}, []string{"night"}
	r.must(first)
	if got := r.f.View().Token("first"); !got.Scoped() || !slices.Equal(got.Documents, []string{"a", "b*"}) || got.Role != RoleRunner {
		t.Errorf("token %+v", got)
	}
	r.refused(CodeExists, issue("first"))
	for name, wrong := range map[string]func(*IssueToken){
		"role": func(c *IssueToken) { c.Role = "root" }, "name": func(c *IssueToken) { c.Name = "a b" }, "hash": func(c *IssueToken) { c.Hash = nil },
		"a limited admin": func(c *IssueToken) { c.Role, c.Tags = RoleAdmin, []string{"x"} }, "pattern": func(c *IssueToken) { c.Documents = []string{"a\nb"} },
		"over already": func(c *IssueToken) { c.Expires = StampOf(r.now) }, "another role for a replacement": func(c *IssueToken) { c.Replaces = "first" },
	} {
		c := issue("wrong")
		wrong(c)
		if res := r.do(c); res.Code != CodeInvalid {
			t.Errorf("%s: code %q, %s", name, res.Code, res.Message)
		}
	}

	r.must(&IssueToken{ID: "second", Hash: hash, Replaces: "first", Overlap: time.Hour})
	v := r.f.View()
	if got := v.Token("second"); got.Name != "ci" || got.Role != RoleRunner || !slices.Equal(got.Documents, v.Token("first").Documents) || got.Expires != 0 {
		t.Errorf("the new token: %+v", got)
	}
	if got := v.Token("first"); got.Expires != StampOf(r.now.Add(time.Hour)) || got.Revoked != 0 {
		t.Errorf("the old token: %+v", got)
	}
	r.must(&IssueToken{ID: "third", Hash: hash, Replaces: "second"})
	if got := r.f.View().Token("second"); got.Revoked != StampOf(r.now) {
		t.Errorf("without an overlap the old token goes on: %+v", got)
	}
	r.refused(CodeState, &IssueToken{ID: "fourth", Hash: hash, Replaces: "second"})
	r.refused(CodeNotFound, &IssueToken{ID: "fourth", Hash: hash, Replaces: "none"})
}

func TestNoteUses(t *testing.T) {
	r := ready(t)
	now := StampOf(r.now)
	r.must(&NoteUses{Node: nodeID(1), Uses: []Use{{"admin", now - 5, "192.0.2.1"}, {"gone", now, ""}}})
	r.must(&NoteUses{Node: nodeID(2), Uses: []Use{{"admin", now - 9, "192.0.2.2"}}}) // an older use, which another node reported late
	v := r.f.View()
	if got := v.TokenUse("admin"); got.At != now-5 || got.From != "192.0.2.1" || got.Via != nodeID(1) || v.TokenUse("gone") != nil {
		t.Errorf("uses: %+v, %+v", got, v.TokenUse("gone"))
	}
	if v.Token("admin").Modified != 1 {
		t.Error("the token itself counts as changed")
	}
}

func TestReplaceCA(t *testing.T) {
	r := ready(t)
	r.joined(2)
	put := func(phase CAPhase, at Match, roots ...[]byte) *PutAuthority {
		return &PutAuthority{Phase: phase, Roots: roots, If: at, Keys: []Secret{{Name: "ca-key", KeyID: 1, Sealed: []byte(phase)}}}
	}
	row := func() Match { return Match(r.f.View().Authority().Modified) }
	r.refused(CodeNotFound, put(CATrust, 0, []byte("ca"), []byte("new")))
	r.must(&ReplaceCA{})
	r.refused(CodeState, &ReplaceCA{})
	r.refused(CodeConflict, put(CATrust, 1, []byte("ca"), []byte("new")))
	r.refused(CodeInvalid, put(CATrust, row()))
	dropSettingSecret := put(CATrust, row(), []byte("ca"))
	dropSettingSecret.Keys[0].KeyID = 9
	r.refused(CodeInvalid, dropSettingSecret)
	r.must(put(CATrust, row(), []byte("ca"), []byte("new")))
	v := r.f.View()
	if len(v.Cluster().Roots) != 2 || string(v.Secret("ca-key").Sealed) != "trust" || v.Authority().Phase != CATrust {
		t.Errorf("roots %q, phase %s", v.Cluster().Roots, v.Authority().Phase)
	}
	r.must(put(CADone, row(), []byte("new")))
	r.must(&ReplaceCA{})

	sum := bytes.Repeat([]byte{1}, 32)
	r.must(&ReportCredential{ID: nodeID(1), Issuer: sum, Trusts: [][]byte{sum}, From: 1, Until: 2})
	r.refused(CodeInvalid, &ReportCredential{ID: nodeID(1), Issuer: []byte("x")})
	r.refused(CodeNotFound, &ReportCredential{ID: nodeID(7), Issuer: sum})
	r.must(&ReportCredential{ID: nodeID(2), Issuer: sum})
	r.must(&RemoveNode{ID: nodeID(2)})
	if v := r.f.View(); v.Credential(nodeID(1)) == nil || v.Credential(nodeID(2)) != nil {
		t.Error("what a removed node presents is still there")
	}
}

func TestReplaceDataKey(t *testing.T) {
	r := ready(t)
	r.refused(CodeState, &RemoveDataKey{KeyID: 1})
	r.must(&PutDataKey{KeyID: 2, Wraps: []Wrap{{Node: nodeID(1), Sealed: []byte("w2")}}})
	r.refused(CodeState, &RemoveDataKey{KeyID: 1}) // it still encrypts the CA's key
	made := r.f.View().Secret("ca-key").At
	r.now = r.now.Add(time.Minute)
	r.must(&PutSecret{Name: "ca-key", KeyID: 2, Sealed: []byte("again")})
	if got := r.f.View().Secret("ca-key"); got.At != made || string(got.Sealed) != "again" {
		t.Errorf("a value that is sealed anew: %+v, made at %d", got, made)
	}
	r.must(&RemoveDataKey{KeyID: 1})
	r.refused(CodeNotFound, &RemoveDataKey{KeyID: 1})
	if keys := r.f.View().DataKeys(); len(keys) != 1 || keys[0].ID != 2 {
		t.Errorf("data keys %+v", keys)
	}
}

// TestSchemaIsSorted checks that the binary search finds every setting.
func TestSchemaIsSorted(t *testing.T) {
	for _, s := range Schema() {
		if _, ok := SchemaOf(s.Key); !ok {
			t.Errorf("%s stands out of order", s.Key)
		}
	}
}

func TestSealedSetting(t *testing.T) {
	const key = "user.jwt_secret"
	r := ready(t)
	r.refused(CodeInvalid, &SetSetting{Key: key, Value: "hunter2"})
	r.refused(CodeInvalid, &ImportSettings{Pairs: []Pair{{key, "hunter2"}}})
	r.refused(CodeInvalid, &SealSetting{Key: "log.level", KeyID: 1, Sealed: []byte("s")})
	r.refused(CodeConflict, &SealSetting{Key: key, KeyID: 9, Sealed: []byte("s")})
	seal := func() { r.must(&SealSetting{Key: key, KeyID: 1, Sealed: []byte("s")}) }
	held := func() bool {
		v := r.f.View()
		if (v.Secret(SettingSecret(key)) != nil) != (TextKey(key).In(v) == SealedValue) {
			t.Errorf("setting %q, secret %v", TextKey(key).In(v), v.Secret(SettingSecret(key)))
		}
		return TextKey(key).In(v) == SealedValue
	}
	if seal(); !held() {
		t.Error("it is not set")
	}
	if r.must(&UnsetSetting{Key: key}); held() {
		t.Error("it is set still")
	}
	seal()
	if r.must(&ImportSettings{Reset: true}); !held() {
		t.Error("a reset forgets a secret that no file can name")
	}
}

func TestAuditTellsChanges(t *testing.T) {
	r := ready(t)
	last := func() *Audit {
		for a := range r.f.View().AuditBefore(1 << 60) {
			return a
		}
		return nil
	}
	it := r.item(&SetSetting{Key: "log.level", Value: "warn"})
	it.Actor.From = "192.0.2.7"
	r.apply(it)
	if got := last(); got.From != "192.0.2.7" || !cmp.Equal(got.Changes, []Change{{"", "", "warn"}}) {
		t.Errorf("a setting that is set: %+v", got)
	}
	r.must(&SetSetting{Key: "log.level", Value: "error"})
	if got := last().Changes; !cmp.Equal(got, []Change{{"", "warn", "error"}}) {
		t.Errorf("a setting that is changed: %+v", got)
	}
	r.must(&UnsetSetting{Key: "log.level"})
	if got := last().Changes; !cmp.Equal(got, []Change{{"", "error", ""}}) {
		t.Errorf("a setting that is unset: %+v", got)
	}
	r.must(&UpdateNode{ID: nodeID(1), Weight: ptr(50), Tags: ptr([]string{"b", "a"})})
	if got := last().Changes; !cmp.Equal(got, []Change{{"weight", "100", "50"}, {"tags", "", "a,b"}}) {
		t.Errorf("a node: %+v", got)
	}
	r.must(&IssueToken{ID: "bot1", Name: "bot", Hash: bytes.Repeat([]byte("#"), 32), Role: RoleViewer})
	if got := last().Changes; !cmp.Equal(got, []Change{{"name", "", "bot"}, {"role", "", "viewer"}}) {
		t.Errorf("a token: %+v", got)
	}
	r.refused(CodeNotFound, &RevokeToken{ID: "none"})
	if got := last(); got.Changes != nil || got.Code != CodeNotFound {
		t.Errorf("a refusal: %+v", got)
	}
	same(t, r.f, restored(t, r.f))
}

func TestAuditTellsOfLicenses(t *testing.T) {
	r := ready(t)
	for i := range maxLicenses + 2 { // the oldest are dropped
		r.license(Term{Kind: SeatNamed, Count: i})
	}
	r.must(&ApplyLicense{})
	want := [][]Change{{{"named", "51", "0"}}, {{"named", "50", "51"}}}
	for a := range r.f.View().AuditBefore(1 << 60) {
		if !cmp.Equal(a.Changes, want[0]) {
			t.Errorf("%s: %+v, want %+v", a.Detail, a.Changes, want[0])
		}
		if want = want[1:]; len(want) == 0 {
			break
		}
	}
}

// TestAuditTellsNoLapse checks that the audit log does not attribute expired seats to the command that happens to free them.
func TestAuditTellsNoLapse(t *testing.T) {
	r := ready(t)
	r.license(Term{Kind: SeatNamed, Count: 1})
	r.wantSeat(SeatNamed, 1, "ann", "")
	r.leaves(1)
	r.must(&ReleaseSeat{Kind: SeatNamed, User: "ann"})
	r.after(24 * time.Hour)
	r.must(&AssignSeat{Kind: SeatNamed, User: "ben"})
	for a := range r.f.View().AuditBefore(1 << 60) {
		if want := []Change{{"user", "", "ben"}, {"by", "", "token:admin"}}; !cmp.Equal(a.Changes, want) {
			t.Errorf("a seat for ben: %+v", a.Changes)
		}
		break
	}
}

// TestOldLevelsTellNoChanges checks that audit rows list no changes at old feature levels, so that older nodes store identical
// rows.
func TestOldLevelsTellNoChanges(t *testing.T) {
	r := newReplica(t).init()
	it := r.item(&SetSetting{Key: "log.level", Value: "warn"})
	it.Actor.From = "192.0.2.7"
	r.apply(it)
	if a := r.f.View().TrimActor(it.Actor); a.From != "" || a.ID != it.Actor.ID {
		t.Errorf("actor %+v", a)
	}
	for a := range r.f.View().AuditBefore(1 << 60) {
		if a.From != "" || a.Changes != nil {
			t.Errorf("audit row %+v at feature level %d", a, r.f.View().Cluster().FeatureLevel)
		}
	}
}

// TestJoinTokensMakeRoom checks that unusable join tokens do not count toward the limit, from feature level 6 on.
func TestJoinTokensMakeRoom(t *testing.T) {
	r := newReplica(t).init()
	create := func(id string, life time.Duration) *CreateJoinToken {
		return &CreateJoinToken{ID: id, Hash: make([]byte, 32), Uses: 1, Expires: StampOf(r.now.Add(life))}
	}
	var items []Item
	for i := range MaxTokens - 1 { // one token exists already
		life := time.Hour
		if i == 7 {
			life = time.Minute
		}
		if items = append(items, r.item(create(fmt.Sprintf("t%05d", i), life))); len(items) == MaxEntryItems || i == MaxTokens-2 {
			r.apply(items...)
			items = nil
		}
	}
	r.must(&RevokeJoinToken{ID: "t00003"})
	r.now = r.now.Add(2 * time.Minute)
	r.refused(CodeLimit, create("more", time.Hour))
	r.upgrade(6)
	r.must(create("more", time.Hour))
	r.must(create("more2", time.Hour))
	r.refused(CodeLimit, create("more3", time.Hour))
	v := r.f.View()
	if v.JoinToken("t00003") != nil || v.JoinToken("t00007") != nil || v.JoinToken("t00008") == nil {
		t.Error("others were forgotten than the one that was revoked and the one that had expired")
	}
}

// upgrade has all nodes report a feature level, and raises the cluster to it.
func (r *replica) upgrade(level uint32) {
	r.t.Helper()
	for _, n := range r.f.View().Nodes() {
		r.must(&ReportNode{ID: n.ID, Addr: n.Addr, FeatureLevel: level, Boot: n.Boot + 1, Nonce: []byte("n")})
	}
	r.must(&RaiseFeatureLevel{To: level})
}

// TestRoles checks Role.Includes against an explicit table.
func TestRoles(t *testing.T) {
	may := map[Role][]Role{
		RoleViewer:    {RoleViewer},
		RoleRunner:    {RoleViewer, RoleRunner},
		RoleOperator:  {RoleViewer, RoleRunner, RoleOperator},
		RoleScheduler: {RoleViewer, RoleRunner, RoleScheduler},
		RoleLicense:   {RoleViewer, RoleLicense},
		RoleAdmin:     Roles(),
		"":            {},
		"root":        {},
	}
	for role, needs := range may {
		for _, need := range append(Roles(), "") {
			want := false
			for _, n := range needs {
				want = want || n == need
			}
			if got := role.Includes(need); got != want {
				t.Errorf("may %q do what needs %q: %v", role, need, got)
			}
		}
	}
}

func TestReplacingTheCARevokesJoinTokens(t *testing.T) {
	for _, level := range []uint32{9, 10} {
		r := newReplica(t)
		first := node(1)
		first.FeatureLevel = level
		r.must(&InitCluster{UUID: "u", Name: "c", Root: []byte("old"), Node: first, DataKey: DataKey{ID: 1}})
		create := func(id string) {
			r.must(&CreateJoinToken{ID: id, Hash: make([]byte, 32), Uses: 1, Expires: StampOf(r.now.Add(time.Hour))})
		}
		step := func(phase CAPhase, roots ...[]byte) {
			r.must(&PutAuthority{Phase: phase, Roots: roots, If: Match(r.f.View().Authority().Modified)})
		}
		expect := func(id string, revoked bool) {
			t.Helper()
			if got := r.f.View().JoinToken(id).Revoked != 0; got != (revoked && level == 10) {
				t.Errorf("level %d: token %s is revoked: %v", level, id, got)
			}
		}
		create("before")
		r.must(&ReplaceCA{})
		expect("before", true)
		create("during")
		step(CATrust, []byte("old"), []byte("new"))
		expect("during", false) // it may be needed to replace a node for which this phase waits
		step(CAIssue, []byte("new"), []byte("old"))
		expect("during", true)
		create("after")
		step(CARetire, []byte("new"))
		step(CADone, []byte("new"))
		expect("after", false)
	}
}

// TestRemovedUserLosesTokens checks that removing a user also revokes mixed-case tokens that predate user.ignore_case and now act
// as that user.
func TestRemovedUserLosesTokens(t *testing.T) {
	for ignoreCase, want := range map[string]bool{"true": true, "false": false} {
		r := newReplica(t).init()
		r.upgrade(levelSignIn)
		r.must(&CreateUserToken{Token: UserToken{ID: "aaaa", Hash: make([]byte, 32), User: "Ada", Application: DefaultApplication, Expires: StampOf(r.now.Add(time.Hour))}})
		r.must(&SetSetting{Key: "user.ignore_case", Value: ignoreCase})
		r.must(&PutUser{User: User{Name: "ada", Hash: "$argon2id$"}})
		r.must(&RemoveUser{Name: "ada"})
		if revoked := r.f.View().UserToken("aaaa").Revoked != 0; revoked != want {
			t.Errorf("user.ignore_case is %s: revoked is %v", ignoreCase, revoked)
		}
	}
}

// TestFirstGrantCloses checks that an application's first grant restricts only that application, and that it never reopens
// automatically.
func TestFirstGrantCloses(t *testing.T) {
	for _, former := range []string{"signed-in", "open"} {
		r := newReplica(t).init()
		r.upgrade(levelSignIn)
		access := func(when, standard, wiki string) {
			t.Helper()
			v := r.f.View()
			if got := v.Access(nil); got != standard {
				t.Errorf("%s before, %s: the default application is %s, want %s", former, when, got, standard)
			}
			if got := v.Access(v.Application("wiki")); got != wiki {
				t.Errorf("%s before, %s: the other one is %s, want %s", former, when, got, wiki)
			}
		}
		grant := func(name, application string) *PutGrant {
			return &PutGrant{Grant: Grant{Name: name, Application: application, Document: "*", To: []string{ToSignedIn}}}
		}
		r.must(&SetSetting{Key: "sign_in.access", Value: former})
		r.must(&PutApplication{Application: Application{Name: "wiki", Hosts: []string{"wiki.example"}, Engines: []string{"wiki"}}})
		access("without grants", former, former)
		r.must(grant("a", ""))
		access("the first grant", AccessGranted, former)
		r.must(grant("b", "wiki"))
		access("one of the other", AccessGranted, AccessGranted)
		r.must(&SetSetting{Key: "sign_in.access", Value: former})
		r.must(grant("c", ""))
		access("a second one", former, AccessGranted)
		r.must(&RemoveGrant{Name: "b"})
		access("the last is removed", former, AccessGranted)
	}
}
