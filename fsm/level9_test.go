package fsm

import (
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// TestLevel9CommandsGiveTheirRecordedResults compares the results with testdata/level-9/log.golden. It starts from the final
// snapshot of level 8.
func TestLevel9CommandsGiveTheirRecordedResults(t *testing.T) {
	r := newRecorder(t, filepath.Join("testdata", "level-9"))
	r.next = 1 << 35 // Start above the command IDs that level 8 has used.
	r.restore("../level-8/end.snapshot.gz")
	r.now = r.f.View().At()
	r.no(&SetSetting{Key: "user.source", Value: "sign-in"}, &SetSetting{Key: "sign_in.life", Value: "1h"})
	r.toLevel(9)
	r.signIns()
	r.userTokens()
	r.grants()
	r.engines()
	r.silences()
	r.catalogue()
	r.seatGroups()
	r.snapshot("end.snapshot.gz")
	r.compare()
}

func (r *recorder) signIns() {
	corp := Provider{
		Name: "corp", Issuer: "https://corp.example", ClientID: "usher", NameClaim: "sub",
		Allow: []string{"group:b", "group:a", "group:b"},
	}
	put := func(change func(*Provider)) *PutProvider { return &PutProvider{Provider: with(corp, change)} }
	key := r.f.View().DataKeys()[0].ID
	r.ok(
		&PutProvider{Provider: corp, KeyID: key, Sealed: []byte("sealed"), If: Absent},
		put(func(p *Provider) { p.Scopes = []string{"profile"} }), // Changing the scopes does not end existing sign-ins.
		put(func(p *Provider) { p.Allow = []string{"everybody"} }),
		put(func(p *Provider) { p.Name = "other" }),
		&SetSetting{Key: "sign_in.provider", Value: "corp"}, &SetSetting{Key: "user.source", Value: "sign-in"},
	)
	r.no(
		&PutProvider{Provider: corp, If: Absent}, &PutProvider{}, &PutProvider{Provider: corp, KeyID: 99, Sealed: []byte("sealed")},
		&PutProvider{Provider: corp, KeyID: key, Sealed: make([]byte, MaxSecretBytes+65)},
		put(func(p *Provider) { p.Issuer = "" }), put(func(p *Provider) { p.Issuer = "a\nb" }), put(func(p *Provider) { p.ClientID = "" }),
		put(func(p *Provider) { p.NameClaim = "" }),
		put(func(p *Provider) { p.GroupsClaim = "\xff" }), put(func(p *Provider) { p.Allow = nil }),
		put(func(p *Provider) { p.Allow = []string{""} }), put(func(p *Provider) { p.Scopes = []string{"a b"} }),
		&RemoveProvider{Name: "none"}, &RemoveProvider{Name: "corp"}, &RemoveProvider{Name: "other", If: 1},
	)
	directory := Provider{
		Name: "directory", Kind: ProviderLDAP, Allow: []string{"everybody"},
		Directory: Directory{URLs: []string{"ldaps://a", "ldaps://b"}, BindName: "n", CA: "c"},
	}
	of := func(change func(*Provider)) *PutProvider { return &PutProvider{Provider: with(directory, change)} }
	r.ok(
		&PutProvider{Provider: directory, KeyID: key, Sealed: []byte("sealed")},
		// This change of the servers does not end existing sign-ins.
		of(func(p *Provider) { p.Directory.URLs = []string{"ldaps://b", "ldaps://c"} }),
		of(func(p *Provider) { p.Directory.URLs = []string{"ldaps://d"} }),
		of(func(p *Provider) { p.Directory.Base = "dc=a" }),
		&PutProvider{Provider: directory, KeytabKeyID: key, Keytab: []byte("keytab")}, of(func(*Provider) {}),
		&PutProvider{Provider: directory, NoKeytab: true}, &PutProvider{Provider: directory, KeytabKeyID: key, Keytab: []byte("keytab")},
	)
	r.no(
		&PutProvider{Provider: directory, KeytabKeyID: 99, Keytab: []byte("keytab")},
		&PutProvider{Provider: directory, KeytabKeyID: key, Keytab: make([]byte, MaxSecretBytes+65)},
		&PutProvider{Provider: corp, KeytabKeyID: key, Keytab: []byte("keytab")},
		of(func(p *Provider) { p.Kind = "other" }), of(func(p *Provider) { p.Directory.URLs = nil }),
		of(func(p *Provider) { p.Directory.URLs = []string{"a\nb"} }),
		of(func(p *Provider) { p.Directory.Filter = strings.Repeat("a", maxIssuerBytes+1) }),
		of(func(p *Provider) { p.Directory.CA = strings.Repeat("a", maxCABytes+1) }),
		of(func(p *Provider) { p.Issuer = "https://corp.example" }),
		of(func(p *Provider) { p.Allow = nil }), put(func(p *Provider) { p.Directory.Base = "dc=a" }),
	)
	adfs := Provider{
		Name: "adfs", Kind: ProviderSAML, Allow: []string{"everybody"}, Metadata: Metadata{URL: "https://adfs.example/metadata"},
	}
	by := func(change func(*Provider)) *PutProvider { return &PutProvider{Provider: with(adfs, change)} }
	r.ok(
		&PutProvider{Provider: adfs, KeyID: key, Sealed: []byte("sealed")}, by(func(p *Provider) { p.GroupsClaim = "groups" }),
		// existing sign-ins stay valid
		by(func(p *Provider) { p.Issuer, p.Metadata = "https://adfs.example", Metadata{Text: "<a/>"} }),
		by(func(p *Provider) { p.Issuer, p.Metadata = "https://adfs.example", Metadata{Text: "<b/>"} }),
	)
	r.no(
		by(func(p *Provider) { p.Metadata = Metadata{} }), by(func(p *Provider) { p.Metadata.Text = "<a/>" }),
		by(func(p *Provider) { p.Metadata = Metadata{Text: strings.Repeat("a", maxMetadata+1)} }),
		by(func(p *Provider) { p.Issuer = "a\nb" }), by(func(p *Provider) { p.Scopes = []string{"email"} }),
		by(func(p *Provider) { p.Directory.Base = "dc=a" }), put(func(p *Provider) { p.Metadata.URL = "https://a" }),
	)
	r.ok(&RemoveProvider{Name: "adfs"})
	r.ok(&RemoveProvider{Name: "directory"},
		&PutProvider{Provider: Provider{Name: "own", Kind: ProviderLocal, Allow: []string{"everybody"}}}, &RemoveProvider{Name: "own"})
	r.no(&PutProvider{Provider: Provider{Name: "own", Kind: ProviderLocal, Issuer: "https://corp.example", Allow: []string{"everybody"}}})
	night := User{Name: "night", Groups: []string{"b", "a", "b"}, Hash: "$argon2id$v=19$m=1,t=1,p=1$a$b"}
	own := func(change func(*User)) *PutUser { return &PutUser{User: with(night, change)} }
	r.ok(&PutUser{User: night, If: Absent}, own(func(u *User) { u.Hash = "" }),
		own(func(u *User) { u.Groups, u.Hash = nil, "" }), &PutUser{User: night})
	r.no(
		&PutUser{User: night, If: Absent}, own(func(u *User) { u.Name = "" }),
		own(func(u *User) { u.Name = " a" }), own(func(u *User) { u.Name, u.Hash = "new", "" }),
		own(func(u *User) { u.Hash = "secret" }), own(func(u *User) { u.Groups = []string{""} }),
		&RemoveUser{Name: "none"}, &RemoveUser{Name: "night", If: 1},
	)
	r.ok(&RemoveUser{Name: "night"})
	for n := range uint64(maxSignOuts + 2) {
		r.ok(&EndPass{User: "ada", Pass: n + 1})
	}
	r.ok(&EndPass{User: "ada", Pass: maxSignOuts + 2}, &EndPass{User: "bob", Pass: 1}, &SignOutUser{User: "bob"}, &SignOutUser{User: "eve"})
	r.ok(&LogOut{Of: 7}, &LogOut{Of: 7}, &LogOut{Of: 1 << 63})
	r.no(&LogOut{}, &EndPass{User: "ada"}, &EndPass{Pass: 1}, &SignOutUser{}, &SignOutUser{User: strings.Repeat("a", maxUserBytes+1)})
	r.ok(
		&RemoveProvider{Name: "other"}, &UnsetSetting{Key: "user.source"},
		&UnsetSetting{Key: "sign_in.provider"}, &RemoveProvider{Name: "corp"},
	)
}

func (r *recorder) userTokens() {
	token := UserToken{
		Hash: make([]byte, 32), User: "night", Groups: []string{"b", "a", "b"},
		Application: DefaultApplication, Expires: StampOf(r.now.Add(24 * time.Hour)),
	}
	create := func(id string, change func(*UserToken)) *CreateUserToken {
		k := with(token, change)
		k.ID = id
		return &CreateUserToken{Token: k}
	}
	r.ok(
		&PutApplication{Application: Application{Name: "api", Hosts: []string{"api.example"}, Engines: []string{"api"}}},
		&PutUser{User: User{Name: "night", Hash: "$argon2id$"}},
		create("aaaa", func(*UserToken) {}), create("bbbb", func(k *UserToken) { k.User, k.Application = "ada", "api" }),
		create("cccc", func(k *UserToken) { k.User, k.Note = "ada", "exports" }), create("dddd", func(k *UserToken) { k.User = "ada" }),
	)
	r.no(
		create("aaaa", func(*UserToken) {}), create("e", func(*UserToken) {}),
		create("eeee", func(k *UserToken) { k.User = "" }), create("eeee", func(k *UserToken) { k.Note = "a\nb" }),
		create("eeee", func(k *UserToken) { k.Expires = 0 }),
		create("eeee", func(k *UserToken) { k.Expires = k.Expires.Add(LongestUserToken) }),
		create("eeee", func(k *UserToken) { k.Application = "none" }), &RevokeUserToken{ID: "none"},
	)
	r.ok(&RemoveUser{Name: "night"}, &RemoveApplication{Name: "api"}, &RevokeUserToken{ID: "cccc"}, &RevokeUserToken{ID: "cccc"})
	for _, k := range r.f.View().UserTokens() {
		if revoked := k.Revoked != 0; revoked != (k.ID != "dddd") {
			r.t.Errorf("user token %s is revoked: %v, want %v", k.ID, revoked, !revoked)
		}
	}
}

func (r *recorder) grants() {
	put := func(name, application, document, path string, to ...string) *PutGrant {
		return &PutGrant{Grant: Grant{Name: name, Application: application, Document: document, Path: path, To: to}}
	}
	r.ok(
		&SetSetting{Key: "sign_in.access", Value: "open"},
		&PutApplication{Application: Application{Name: "wiki", Hosts: []string{"wiki.example"}, Engines: []string{"wiki"}}},
		put("finance", "", "Finance*", "", "group:finance", "user:ada", "group:finance"), // restricts only the default application
		put("hook", "wiki", "", "/hook", "anyone"),
		&SetSetting{Key: "sign_in.access", Value: "signed-in"},
		put("all", "default", "*", "", "signed-in"), // not the application's first grant
		put("finance", "", "Finance*", "", "group:finance"),
	)
	r.no(
		put("Finance", "", "a", "", "anyone"), put("a", "", "", "", "anyone"),
		put("a", "", "a", "/a", "anyone"), put("a", "", "a\n", "", "anyone"),
		put("a", "", "", "a", "anyone"), put("a", "", "", "/a//b", "anyone"), put("a", "", "", "/a%20b", "anyone"),
		put("a", "", "a", ""), put("a", "", "a", "", "finance"), put("a", "", "a", "", "user: "),
		put("a", "none", "a", "", "anyone"), &PutGrant{Grant: Grant{Name: "all", Document: "*", To: []string{"anyone"}}, If: Absent},
		&RemoveGrant{Name: "none"}, &RemoveGrant{Name: "all", If: 1},
	)
	r.ok(&RemoveGrant{Name: "all"}, &RemoveApplication{Name: "wiki"}, &RemoveGrant{Name: "finance"})
}

func (r *recorder) silences() {
	in := func(d time.Duration) Stamp { return StampOf(r.now.Add(d)) }
	r.ok(
		&SilenceWarning{Warning: "node_failed/n1"},
		&SilenceWarning{Warning: "node_failed/n1", Until: in(24 * time.Hour), Reason: "it moves"},
		&SilenceWarning{Warning: "license", Reason: "ordered"},
		&SilenceWarning{Warning: "license", End: true}, &TestAlarm{Until: in(10 * time.Minute)}, &TestAlarm{},
	)
	r.no(
		&SilenceWarning{}, &SilenceWarning{Warning: "\xff"}, &SilenceWarning{Warning: "a", Until: in(-time.Hour)},
		&SilenceWarning{Warning: "a", Until: in(MaxSilence + time.Hour)},
		&SilenceWarning{Warning: "a", Reason: strings.Repeat("a", maxSilenceBytes+1)},
		&SilenceWarning{Warning: "a", End: true}, &SilenceWarning{Warning: "node_failed/n1", End: true, If: 1},
		&TestAlarm{Until: in(-time.Hour)}, &TestAlarm{Until: in(MaxAlarmTest + time.Hour)},
	)
}

// engines records commands that drain and weight engines, request runs on chosen nodes, and audit session moves and log reads.
func (r *recorder) engines() {
	nodes := slices.DeleteFunc(r.f.View().Nodes(), func(n *Node) bool { return len(n.Engines) == 0 })
	n := nodes[len(nodes)-1]
	id := peer.MakeEngineID(n.ID, n.Engines[0])
	r.ok(
		&SetEngine{ID: id, State: peer.StateDraining, Reason: "upgrade"},
		&SetEngine{ID: id, Weight: 50}, &SetEngine{ID: id, State: peer.StateActive},
		// An engine with default values has no row.
		&SetEngine{ID: id, Weight: peer.DefaultWeight}, &SetEngine{ID: id, Weight: peer.DefaultWeight},
		&SetEngine{ID: id, State: peer.StateDraining, Weight: 1000}, &ReadLog{Node: n.ID},
	)
	r.no(
		&SetEngine{ID: id}, &SetEngine{ID: id, Weight: 1001}, &SetEngine{ID: id, Weight: -1},
		&SetEngine{ID: id, State: peer.StateStandby}, &SetEngine{ID: id, Weight: 1, If: 1},
		&SetEngine{ID: id, State: peer.StateActive, Reason: strings.Repeat("a", 4*MaxNameBytes+1)},
		&SetEngine{ID: peer.MakeEngineID(n.ID, "none"), Weight: 1}, &SetEngine{ID: "none/a", Weight: 1}, &ReadLog{Node: "none"},
	)
	r.ok(&MoveSession{"0123456789abcdef", "ada", "n1/a", "n2/b"}, &MoveSession{Session: "0123456789abcdef", From: "n1/a", To: "n1/b"})
	r.no(&MoveSession{From: "n1/a", To: "n1/b"}, &MoveSession{Session: "a", From: "n1/a", To: "n1"},
		&MoveSession{Session: "a", From: "", To: "n1/a"})
	task := Task{Name: "here", Document: "d", Every: time.Hour, Attempts: 1, Timeout: time.Hour, CatchUp: time.Hour}
	call := with(task, func(k *Task) { k.Name, k.Document, k.Action, k.Program = "program", "", ActionExec, "p" })
	all := with(task, func(k *Task) { k.Name, k.Spread = "all", SpreadAtOnce })
	r.ok(&PutTask{Task: task}, &PutTask{Task: call}, &PutTask{Task: all})
	r.ok(
		&RequestRunAt{Task: "here", Only: Place{n.ID, n.Engines[0]}, Values: []Pair{{"a", "b"}}},
		&RequestRunAt{Task: "program", Only: Place{Node: n.ID}},
	)
	r.no(
		&RequestRunAt{Task: "none", Only: Place{n.ID, "a"}}, &RequestRunAt{Task: "here", Only: Place{"none", "a"}},
		&RequestRunAt{Task: "here", Only: Place{Node: n.ID}},
		&RequestRunAt{Task: "program", Only: Place{n.ID, "a"}}, &RequestRunAt{Task: "all", Only: Place{n.ID, "a"}},
	)
	r.ok(&RemoveTask{Name: "here"}, &RemoveTask{Name: "program"}, &RemoveTask{Name: "all"})
}

// seatGroups gives seats to members of groups, and takes them back.
func (r *recorder) seatGroups() {
	taken := r.f.View().SeatCount(StampOf(r.now)).Named
	r.ok(
		&ApplyLicense{
			Text: "two seats", Terms: []Term{{Kind: SeatNamed, Count: taken + 2}}, KeyID: r.f.View().DataKeys()[0].ID, Sealed: []byte("s"),
		},
		&PutSeatGroup{Group: "finance", Seats: true}, &PutSeatGroup{Group: "finance", Seats: true},
		&PutSeatGroup{Group: "cn=board,dc=corp", Seats: true},
		&SeatMember{User: "rhea", Group: "finance"}, &SeatMember{User: "rhea", Group: "cn=board,dc=corp"}, &SeatMember{User: "rhea"},
		&SeatMember{User: "rhea", Group: "finance"}, &SeatMember{User: "sven", Group: "finance"},
		&AssignSeat{Kind: SeatNamed, User: "sven"},
	)
	r.no(&PutSeatGroup{}, &PutSeatGroup{Group: "a\nb", Seats: true}, &PutSeatGroup{Group: "none"},
		&SeatMember{}, &SeatMember{User: "tom", Group: "finance"})
	r.ok(&PutSeatGroup{Group: "finance"}, &SeatMember{User: "sven"})
}

// catalogue exercises catalogue entries and their images.
func (r *recorder) catalogue() {
	png := append([]byte("\x89PNG\r\n\x1a\n"), 1, 2, 3)
	put := func(e CatalogueEntry) *PutCatalogueEntry { return &PutCatalogueEntry{Entry: e} }
	r.ok(
		put(CatalogueEntry{Document: "sales", Title: "Sales", Text: "what was sold", Category: "Finance", Picture: png}),
		&PutCatalogueEntry{Entry: CatalogueEntry{Document: "sales", Title: "Sales today", Hidden: true}, KeepPicture: true},
		&PutCatalogueEntry{Entry: CatalogueEntry{Document: "people"}, KeepPicture: true, If: Absent},
		put(CatalogueEntry{Document: "wiki:start", Picture: []byte("GIF89a")}),
		&SetSetting{Key: "portal.enabled", Value: "true"},
		&SetSetting{Key: "portal.libraries", Value: "documents/*.csv"}, &UnsetSetting{Key: "portal.enabled"},
	)
	r.no(
		put(CatalogueEntry{}), put(CatalogueEntry{Document: "a\nb"}),
		put(CatalogueEntry{Document: "a", Title: strings.Repeat("a", maxTitleBytes+1)}), put(CatalogueEntry{Document: "a", Text: "\xff"}),
		put(CatalogueEntry{Document: "a", Category: "\u0085"}), put(CatalogueEntry{Document: "a", Picture: []byte("<svg>")}),
		put(CatalogueEntry{Document: "a", Picture: append(png, make([]byte, MaxPictureBytes)...)}),
		&PutCatalogueEntry{Entry: CatalogueEntry{Document: "sales"}, If: Absent},
		&RemoveCatalogueEntry{Document: "none"}, &RemoveCatalogueEntry{Document: "sales", If: 1},
	)
	r.ok(&RemoveCatalogueEntry{Document: "people"})
}
