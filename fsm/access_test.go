package fsm

import (
	"bytes"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testtier"
)

// newInitializedReplica returns a cluster at the newest feature level.
func newInitializedReplica(t *testing.T) *replica {
	r := newReplica(t)
	n := node(1)
	n.FeatureLevel = FeatureLevel
	r.must(&InitCluster{
		UUID: "u", Name: "c", Root: []byte("ca"), Node: n,
		JoinToken: JoinToken{ID: "join", Uses: 2, Hash: make([]byte, 32), Expires: StampOf(r.now.Add(time.Hour))},
		Token:     Token{ID: "admin", Name: "admin", Role: RoleAdmin, Hash: make([]byte, 32)},
		DataKey:   DataKey{ID: 1, Wraps: []Wrap{{Node: nodeID(1), Sealed: []byte("w1")}}},
		Secrets:   []Secret{{Name: "ca-key", KeyID: 1, Sealed: []byte("s")}},
	})
	return r
}

func TestReplacementTokenInheritsScopeAndEndsTheOldOne(t *testing.T) {
	r, hash := newInitializedReplica(t), make([]byte, 32)
	issue := func(id string) *IssueToken { return &IssueToken{ID: id, Name: "ci", Hash: hash, Role: RoleRunner} }
	first := issue("first")
	first.Documents, first.Tags = []string{"b*", "a", "a"}, []string{"night"}
	r.must(first)
	if got := r.f.View().Token("first"); !got.Scoped() || !slices.Equal(got.Documents, []string{"a", "b*"}) || got.Role != RoleRunner {
		t.Errorf("issued token = %+v, want a runner limited to the documents a and b*", got)
	}
	r.refused(CodeExists, issue("first"))
	for name, wrong := range map[string]func(*IssueToken){
		"role": func(c *IssueToken) { c.Role = "root" }, "name": func(c *IssueToken) { c.Name = "a b" },
		"hash":                           func(c *IssueToken) { c.Hash = nil },
		"a limited admin":                func(c *IssueToken) { c.Role, c.Tags = RoleAdmin, []string{"x"} },
		"pattern":                        func(c *IssueToken) { c.Documents = []string{"a\nb"} },
		"over already":                   func(c *IssueToken) { c.Expires = StampOf(r.now) },
		"another role for a replacement": func(c *IssueToken) { c.Replaces = "first" },
	} {
		c := issue("wrong")
		wrong(c)
		if res := r.do(c); res.Code != CodeInvalid {
			t.Errorf("IssueToken with a wrong %q: code %q (%s), want %q", name, res.Code, res.Message, CodeInvalid)
		}
	}

	r.must(&IssueToken{ID: "second", Hash: hash, Replaces: "first", Overlap: time.Hour})
	v := r.f.View()
	if got := v.Token("second"); got.Name != "ci" || got.Role != RoleRunner ||
		!slices.Equal(got.Documents, v.Token("first").Documents) || got.Expires != 0 {
		t.Errorf("replacement token = %+v, want the old one's name, role and scope, and no expiry", got)
	}
	if got := v.Token("first"); got.Expires != StampOf(r.now.Add(time.Hour)) || got.Revoked != 0 {
		t.Errorf("replaced token = %+v, want it to expire after the overlap of 1h", got)
	}
	r.must(&IssueToken{ID: "third", Hash: hash, Replaces: "second"})
	if got := r.f.View().Token("second"); got.Revoked != StampOf(r.now) {
		t.Errorf("token replaced without an overlap = %+v, want it revoked now", got)
	}
	r.refused(CodeState, &IssueToken{ID: "fourth", Hash: hash, Replaces: "second"})
	r.refused(CodeNotFound, &IssueToken{ID: "fourth", Hash: hash, Replaces: "none"})
}

func TestTokenUseKeepsOnlyTheLatestReport(t *testing.T) {
	r := newInitializedReplica(t)
	now := StampOf(r.now)
	r.must(&NoteUses{Node: nodeID(1), Uses: []Use{{"admin", now - 5, "192.0.2.1"}, {"gone", now, ""}}})
	r.must(&NoteUses{Node: nodeID(2), Uses: []Use{{"admin", now - 9, "192.0.2.2"}}}) // an older use, which another node reported late
	v := r.f.View()
	if got := v.TokenUse("admin"); got.At != now-5 || got.From != "192.0.2.1" || got.Via != nodeID(1) || v.TokenUse("gone") != nil {
		t.Errorf("TokenUse() = %+v and %+v, want the later use, and none for an unknown token", got, v.TokenUse("gone"))
	}
	if v.Token("admin").Modified != 1 {
		t.Error("NoteUses changed the token's revision, want it unchanged")
	}
}

func TestCAReplacementValidatesEachStep(t *testing.T) {
	r := newInitializedReplica(t)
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
		t.Errorf("after PutAuthority: roots %q, phase %s; want two roots, the phase trust and the new key",
			v.Cluster().Roots, v.Authority().Phase)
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
		t.Error("after RemoveNode the credentials are wrong, want only that of the remaining node")
	}
}

func TestDataKeyIsRemovableOnlyWhenUnused(t *testing.T) {
	r := newInitializedReplica(t)
	r.refused(CodeState, &RemoveDataKey{KeyID: 1})
	r.must(&PutDataKey{KeyID: 2, Wraps: []Wrap{{Node: nodeID(1), Sealed: []byte("w2")}}})
	r.refused(CodeState, &RemoveDataKey{KeyID: 1}) // Key 1 still encrypts the CA's key, so it cannot be removed.
	made := r.f.View().Secret("ca-key").At
	r.now = r.now.Add(time.Minute)
	r.must(&PutSecret{Name: "ca-key", KeyID: 2, Sealed: []byte("again")})
	if got := r.f.View().Secret("ca-key"); got.At != made || string(got.Sealed) != "again" {
		t.Errorf("re-encrypted secret = %+v, want the new value with the original time %d", got, made)
	}
	r.must(&RemoveDataKey{KeyID: 1})
	r.refused(CodeNotFound, &RemoveDataKey{KeyID: 1})
	if keys := r.f.View().DataKeys(); len(keys) != 1 || keys[0].ID != 2 {
		t.Errorf("DataKeys() = %+v, want only key 2", keys)
	}
}

func TestSchemaOfFindsEverySetting(t *testing.T) {
	for _, s := range Schema() {
		if _, ok := SchemaOf(s.Key); !ok {
			t.Errorf("SchemaOf(%s) finds nothing, want the schema sorted by key", s.Key)
		}
	}
}

func TestSecretSettingIsStoredOnlyEncrypted(t *testing.T) {
	const key = "user.jwt_secret"
	r := newInitializedReplica(t)
	r.refused(CodeInvalid, &SetSetting{Key: key, Value: "hunter2"})
	r.refused(CodeInvalid, &ImportSettings{Pairs: []Pair{{key, "hunter2"}}})
	r.refused(CodeInvalid, &SealSetting{Key: "log.level", KeyID: 1, Sealed: []byte("s")})
	r.refused(CodeConflict, &SealSetting{Key: key, KeyID: 9, Sealed: []byte("s")})
	seal := func() { r.must(&SealSetting{Key: key, KeyID: 1, Sealed: []byte("s")}) }
	held := func() bool {
		v := r.f.View()
		if (v.Secret(SettingSecret(key)) != nil) != (TextKey(key).In(v) == SealedValue) {
			t.Errorf("the setting is %q and its secret is %v, want both set or both unset",
				TextKey(key).In(v), v.Secret(SettingSecret(key)))
		}
		return TextKey(key).In(v) == SealedValue
	}
	if seal(); !held() {
		t.Error("after SealSetting the setting is unset, want it set")
	}
	if r.must(&UnsetSetting{Key: key}); held() {
		t.Error("after UnsetSetting the setting is set, want it unset")
	}
	seal()
	if r.must(&ImportSettings{Reset: true}); !held() {
		t.Error("ImportSettings with Reset removed the secret, want it kept because no file can contain it")
	}
}

func TestAuditRecordsOldAndNewValues(t *testing.T) {
	r := newInitializedReplica(t)
	last := func() *Audit {
		for a := range r.f.View().AuditBefore(1 << 60) {
			return a
		}
		return nil
	}
	it := r.item(&SetSetting{Key: "log.level", Value: "warn"})
	it.Actor.From = "192.0.2.7"
	r.apply(it)
	if got := last(); got.From != "192.0.2.7" || !cmp.Equal(got.Changes, []Change{{"", "info", "warn"}}) {
		t.Errorf("audit row of a new setting = %+v, want the client's address and info to warn", got)
	}
	r.must(&SetSetting{Key: "log.level", Value: "error"})
	if got := last().Changes; !cmp.Equal(got, []Change{{"", "warn", "error"}}) {
		t.Errorf("audit changes of a changed setting = %+v, want warn to error", got)
	}
	r.must(&UnsetSetting{Key: "log.level"})
	if got := last().Changes; !cmp.Equal(got, []Change{{"", "error", "info"}}) {
		t.Errorf("audit changes of an unset setting = %+v, want error to info", got)
	}
	r.must(&UpdateNode{ID: nodeID(1), Weight: new(50), Tags: new([]string{"b", "a"})})
	if got := last().Changes; !cmp.Equal(got, []Change{{"weight", "100", "50"}, {"tags", "", "a,b"}}) {
		t.Errorf("audit changes of UpdateNode = %+v, want the weight and the sorted tags", got)
	}
	r.must(&IssueToken{ID: "bot1", Name: "bot", Hash: bytes.Repeat([]byte("#"), 32), Role: RoleViewer})
	if got := last().Changes; !cmp.Equal(got, []Change{{"name", "", "bot"}, {"role", "", "viewer"}}) {
		t.Errorf("audit changes of IssueToken = %+v, want only the name and the role", got)
	}
	r.refused(CodeNotFound, &RevokeToken{ID: "none"})
	if got := last(); got.Changes != nil || got.Code != CodeNotFound {
		t.Errorf("audit row of a rejection = %+v, want its code and no changes", got)
	}
	checkSameState(t, r.f, restored(t, r.f))
}

func TestAuditRecordsChangedLicenseCounts(t *testing.T) {
	r := newInitializedReplica(t)
	for i := range maxLicenses + 2 { // Apply more licenses than the state keeps, so that the oldest are dropped.
		r.license(Term{Kind: SeatNamed, Count: i})
	}
	r.must(&ApplyLicense{})
	want := [][]Change{{{"named", "51", "0"}}, {{"named", "50", "51"}}}
	for a := range r.f.View().AuditBefore(1 << 60) {
		if !cmp.Equal(a.Changes, want[0]) {
			t.Errorf("audit changes of %q = %+v, want %+v", a.Detail, a.Changes, want[0])
		}
		if want = want[1:]; len(want) == 0 {
			break
		}
	}
}

func TestAuditDoesNotAttributeExpiredSeatsToACommand(t *testing.T) {
	r := newInitializedReplica(t)
	r.license(Term{Kind: SeatNamed, Count: 1})
	r.wantSeat(SeatNamed, 1, "ann", "")
	r.leaves(1)
	r.must(&ReleaseSeat{Kind: SeatNamed, User: "ann"})
	r.after(24 * time.Hour)
	r.must(&AssignSeat{Kind: SeatNamed, User: "ben"})
	for a := range r.f.View().AuditBefore(1 << 60) {
		if want := []Change{{"user", "", "ben"}, {"by", "", "token:admin"}}; !cmp.Equal(a.Changes, want) {
			t.Errorf("audit changes of AssignSeat = %+v, want %+v", a.Changes, want)
		}
		break
	}
}

// At old feature levels, audit rows must be identical to those that older nodes store.
func TestAuditOmitsChangesAndAddressAtOldFeatureLevels(t *testing.T) {
	r := newReplica(t).init()
	it := r.item(&SetSetting{Key: "log.level", Value: "warn"})
	it.Actor.From = "192.0.2.7"
	r.apply(it)
	for a := range r.f.View().AuditBefore(1 << 60) {
		if a.From != "" || a.Changes != nil {
			t.Errorf("audit row = %+v at feature level %d, want no address and no changes", a, r.f.View().Cluster().FeatureLevel)
		}
	}
}

// The table of join tokens is full, and holds one revoked and one expired token. Below feature level 6, a new token is rejected. From
// level 6 on, new tokens replace the two unusable ones.
func TestUnusableJoinTokensDoNotCountTowardTheLimit(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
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
		t.Error("CreateJoinToken dropped the wrong tokens, want only the revoked and the expired one gone")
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

func TestEachRoleIncludesOnlyTheExpectedRoles(t *testing.T) {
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
				t.Errorf("Role(%q).Includes(%q) = %v, want %v", role, need, got, want)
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
				t.Errorf("level %d: join token %s is revoked: %v, want %v", level, id, got, !got)
			}
		}
		create("before")
		r.must(&ReplaceCA{})
		expect("before", true)
		create("during")
		step(CATrust, []byte("old"), []byte("new"))
		expect("during", false) // The token stays valid, because it may be needed to replace a node for which this phase waits.
		step(CAIssue, []byte("new"), []byte("old"))
		expect("during", true)
		create("after")
		step(CARetire, []byte("new"))
		step(CADone, []byte("new"))
		expect("after", false)
	}
}

// TestRemovingAUserRevokesTokensRegardlessOfLetterCase checks that removing a user also revokes mixed-case tokens that predate
// user.ignore_case and now act as that user.
func TestRemovingAUserRevokesTokensRegardlessOfLetterCase(t *testing.T) {
	for ignoreCase, want := range map[string]bool{"true": true, "false": false} {
		r := newReplica(t).init()
		r.upgrade(levelSignIn)
		r.must(&CreateUserToken{Token: UserToken{
			ID: "aaaa", Hash: make([]byte, 32), User: "Ada", Application: DefaultApplication, Expires: StampOf(r.now.Add(time.Hour)),
		}})
		r.must(&SetSetting{Key: "user.ignore_case", Value: ignoreCase})
		r.must(&PutUser{User: User{Name: "ada", Hash: "$argon2id$"}})
		r.must(&RemoveUser{Name: "ada"})
		if revoked := r.f.View().UserToken("aaaa").Revoked != 0; revoked != want {
			t.Errorf("RemoveUser with user.ignore_case %s revoked the token: %v, want %v", ignoreCase, revoked, want)
		}
	}
}

// TestFirstGrantRestrictsOnlyItsOwnApplication checks that an application's first grant restricts only that application, and that it
// never reopens automatically.
func TestFirstGrantRestrictsOnlyItsOwnApplication(t *testing.T) {
	for _, former := range []string{"signed-in", "open"} {
		r := newReplica(t).init()
		r.upgrade(levelSignIn)
		access := func(when, standard, wiki string) {
			t.Helper()
			v := r.f.View()
			if got := v.Access(nil); got != standard {
				t.Errorf("starting from %s, %s: Access(default) = %s, want %s", former, when, got, standard)
			}
			if got := v.Access(v.Application("wiki")); got != wiki {
				t.Errorf("starting from %s, %s: Access(wiki) = %s, want %s", former, when, got, wiki)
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
