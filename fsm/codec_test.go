package fsm

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm/peer"
)

func ptr[T any](v T) *T { return &v }

// samples returns one command of every kind, with every field set.
func samples() []Command {
	n := node(1)
	n.Meta, n.Door, n.State, n.StateUntil, n.StateReason = Meta{1, 2}, "10.0.0.1:8080", peer.StateDraining, 3, "why"
	n.Priority, n.Tags, n.PublicName, n.SealKey = 4, []string{"a", "b"}, "door.example", []byte{5}
	n.Version, n.Boot, n.Nonce, n.Joined, n.Programs, n.Slots = "v1", 6, []byte{7}, 8, []string{"p"}, 9
	task := Task{
		Meta: Meta{1, 2}, Name: "t", Document: "d", Engine: "e", Tag: "g", Cron: "* * * * *", Every: time.Second, Zone: "UTC",
		Start: 3, Attempts: 4, Timeout: time.Minute, CatchUp: time.Hour, Paused: true, Reason: "r",
		Cursor: 5, By: "b", Overlap: OverlapAllow, Missed: MissedAll,
		Triggers: []Trigger{{TriggerAllOf, true, 1, 2, "c", time.Hour, []string{"a", "b"}, OccurrenceFailed, []Stamp{3, 0}, Round{}, TaskOrder{}}},
		Action:   ActionHTTP, Call: Call{"GET", "u", []Pair{{"h", "v"}}, "b", []int{200}}, Program: "p",
		Spread: SpreadAtOnce, Priority: 6, Labels: []string{"l"}, NotWhile: []Window{{"c", time.Hour}},
	}
	id := OccurrenceID{Task: "t", Due: 9}
	return []Command{
		&InitCluster{
			UUID: "u", Name: "c", Root: []byte{1}, RecoveryPublic: []byte{2}, Node: n,
			JoinToken: JoinToken{Meta{1, 2}, "join", []byte{3}, 4, [][]byte{{5}}, 6, "n", 7, "b", 8, 0},
			Token:     Token{Meta{1, 2}, "tok", "name", []byte{3}, RoleAdmin, 4, 5, "b", 6, []string{"d"}, []string{"t"}, 7, []string{"k"}, 0},
			DataKey:   DataKey{Meta{1, 2}, 3, []Wrap{{"n", []byte{4}}}},
			Secrets:   []Secret{{Meta{1, 2}, "s", 3, []byte{4}, 5}},
		},
		&AdmitNode{TokenID: "t", Node: n, Wraps: []KeyWrap{{1, Wrap{"n", []byte{2}}}}},
		&ReportNode{
			ID: "i", Addr: "a", Door: "d", Version: "v", FeatureLevel: 1, Boot: 2,
			Nonce: []byte{3}, Engines: []string{"e"}, PublicName: "p",
		},
		&UpdateNode{ID: "i", If: 1, Weight: ptr(2), Priority: ptr(3), Tags: ptr([]string{"a"}), PublicName: ptr("p")},
		&SetNodeState{ID: "i", If: 1, State: peer.StateStandby, Until: 2, Reason: "r"},
		&DrainNode{ID: "i", If: 1, Until: 2, Reason: "r", Then: peer.StateStandby},
		&EndDrain{ID: "i", Drain: 3},
		&DrainForRestart{ID: "i", If: 1, Until: 2, Reason: "r", Exit: true},
		&RestartAgent{ID: "i", If: 1, Until: 2, Reason: "r"},
		&EndRestart{ID: "i", Restart: 3},
		&RemoveNode{ID: "i"},
		&RenameCluster{Name: "n"},
		&SetAppSecret{App: "a", Variable: "V", KeyID: 1, Sealed: []byte{1}, If: 2},
		&ReplaceRecoveryKey{Public: []byte{1}, Replaces: "r"},
		&RaiseFeatureLevel{To: 2},
		&SetSetting{Key: "k", Value: "v", If: Absent},
		&UnsetSetting{Key: "k", If: 1},
		&ImportSettings{Pairs: []Pair{{"k", "v"}}, Reset: true},
		&CreateJoinToken{ID: "i", Hash: []byte{1}, Uses: 2, Expires: 3, Replace: "r"},
		&RevokeJoinToken{ID: "i"},
		&CreateToken{ID: "i", Name: "n", Hash: []byte{1}, Role: RoleViewer, Expires: 2},
		&RevokeToken{ID: "i"},
		&PutSecret{Name: "n", KeyID: 1, Sealed: []byte{2}, If: 3},
		&PutDataKey{KeyID: 1, Wraps: []Wrap{{"n", []byte{2}}}},
		&PutTask{Task: task, If: 1},
		&RemoveTask{Name: "t", If: 1},
		&PauseTask{Name: "t", Paused: true, Reason: "r", If: 1},
		&RequestRun{Task: "t", External: true, Values: []Pair{{"k", "v"}}},
		&ClaimOccurrence{OccurrenceID: id, Attempt: 1, Node: "n", Engine: "e"},
		&StartOccurrence{OccurrenceID: id, Fence: 1, Node: "n"},
		&RenewOccurrence{OccurrenceID: id, Fence: 1, Node: "n"},
		&FinishOccurrence{id, 1, "n", true, true, 2, time.Second, "e", "o", false, false},
		&LoseOccurrence{OccurrenceID: id, Fence: 1, Reason: "r"},
		&SkipOccurrence{OccurrenceID: id, State: OccurrenceMissed, Reason: "r"},
		&PutRule{Rule: Rule{Meta{1, 2}, "n", "App_*", "true", 3, "c", "b", 4, RuleRun}, If: 1},
		&RemoveRule{Name: "n", If: 1},
		&RemoveSecret{Name: "n", If: 1},
		&IssueToken{"i", "n", []byte{1}, RoleRunner, 2, []string{"d"}, []string{"t"}, "o", time.Hour, []string{"k"}},
		&NoteUses{Node: "n", Uses: []Use{{"i", 1, "f"}}},
		&SignOut{ID: "i"},
		&ReplaceCA{},
		&PutAuthority{
			Phase: CATrust, Roots: [][]byte{{1}}, Keys: []Secret{{Meta{1, 2}, "s", 3, []byte{4}, 5}}, Remove: []string{"r"}, If: 1,
		},
		&ReportCredential{ID: "i", Issuer: []byte{1}, Trusts: [][]byte{{2}}, From: 3, Until: 4},
		&RemoveDataKey{KeyID: 1},
		&SealSetting{Key: "k", KeyID: 1, Sealed: []byte{2}, If: 3},
		&ApplyLicense{"t", "s", "g", []Term{{SeatNamed, 1, 2, 3}}, 4, 5, []byte{6}, 7},
		&ReportTwin{Node: "n", License: 1, Cluster: "c", Name: "m", Born: 2, Gone: true, Authority: []byte{3}},
		&PromoteNode{ID: "i", Instead: "n", Drain: true},
		&CancelOccurrence{OccurrenceID: id, Reason: "r", GiveUp: true},
		&AssignSeat{Kind: SeatDocument, User: "u", Document: "d"},
		&ReleaseSeat{Kind: SeatDocument, User: "u", Document: "d", If: 1},
		&FreeDocument{Document: "d"},
		&TakeSeat{SessionID{1}, "n", "e", "u", "d", "m"},
		&MoveSeats{Node: "n", Seats: []SeatAt{{SessionID{1}, "e"}}},
		&LeaveSeats{Node: "n", Sessions: []SessionID{{1}}, Unused: true},
		&RenewPass{Session: SessionID{1}, Node: "n"},
		&LeaseSeats{Node: "n", Session: 1, Usage: 2, For: time.Hour},
		&SpreadOccurrence{OccurrenceID: id, Places: []Place{{"n", "e"}}},
		&OfferWork{ID: "i", Slots: 2, Programs: []string{"p"}},
		&SealTaskSecret{Name: "n", KeyID: 1, Sealed: []byte{2}, If: 3},
		&ForgetTaskSecret{Name: "n", If: 1},
		&SetClock{To: 1},
		&Acknowledge{Warning: "w", Note: "n"},
		&MergeSeats{Users: []Pair{{"u", "v"}}, Documents: []Pair{{"d", "e"}}},
		&PutLibrary{Name: "n", Copies: 3, Least: 2, Quota: 1, Nodes: []string{"t"}, Ignore: []string{"p"}, If: 4},
		&RemoveLibrary{Name: "n", If: 1},
		&ReportCarrier{Node: "n", Library: 1, Disk: []byte{2}, Folder: "f", Complete: 3, Missing: 4, Problem: "p"},
		&StageFiles{
			Node: "n", Publication: PublicationID{1}, Library: 2, Part: 3,
			Changes: []FileChange{{"p", true, true, Content{4}, 5, 6, 7, 8}},
		},
		&UnstageFiles{Node: "n", Publication: PublicationID{1}},
		&PublishFiles{Library: "l", Publication: Publication{ID: PublicationID{1}, Files: 2, Disks: []uint64{3}}},
		&PublishFound{Node: "n", Library: 4, Publication: Publication{ID: PublicationID{1}, Files: 2, Disks: []uint64{3}}},
		&CleanFiles{Library: "l", Paths: []string{"p"}, Before: 1},
		&SweepFiles{},
		&AddLogLibrary{},
		&PutExpiringLibrary{PutLibrary{Name: "data", Mode: ModeFolder, Copies: 2, Least: 1}, []string{"*.db"}, time.Hour},
		&ExtendLease{OccurrenceID: id, Fence: 1, Node: "n", By: 2},
		&EndRound{Task: "t", Trigger: "all-of a b within 1h", Complete: 1},
		&RecordDeployment{Node: "n", App: "sales", Revision: 3, Result: DeploymentStarted},
		&PublishApps{Publication{Files: 1}, []Refresh{hourlyRefresh("sales")}},
		&ExpireFiles{Library: "data", Paths: []string{"a"}},
		&PutOneWriterLibrary{PutLibrary{Name: "data", Mode: ModeFolder, Copies: 2, Least: 1}, []string{"*.db"}},
		&PublishOpen{PublishFound{Node: "a", Library: 7}, []string{"shop.db"}},
		&ClaimHome{HomeRequest{"a", 7, "shop", 8}},
		&HandOverHome{HomeRequest{"a", 7, "shop", 9}, "b"},
		&ReleaseHome{HomeRequest{"a", 7, "shop", 9}},
		&LoseHomes{"b", 7},
		&PutWritingTask{Task: task, If: 1, Writes: []string{"l/p"}},
		&PublishRun{id, 1, "n", 2, time.Second, "o", []RunFiles{{3, Publication{PublicationID{4}, 5, []uint64{6}}}}},
		&PutApplication{Application{
			Name: "n", Hosts: []string{"h"}, Engines: []string{"e"}, Maintenance: "m", Seats: true,
			Request: []Pair{{"k", "v"}}, Answer: []Pair{{"k", "v"}}, Settings: []Pair{{"k", "v"}}, By: "b", At: 1,
		}, 2},
		&PutApplication{Application{
			Name: "n", EngineURLs: []string{"u"}, EngineNodes: []string{"n"}, EngineTags: []string{"t"}, EngineNames: []string{"e"},
		}, 2},
		&RemoveApplication{Name: "n", If: 1},
		&PutProvider{Provider{
			Name: "n", Issuer: "i", ClientID: "c", Scopes: []string{"s"}, NameClaim: "n",
			GroupsClaim: "g", Allow: []string{"a"}, Since: 1, By: "b", At: 1,
			Kind: "k", Directory: Directory{URLs: []string{"u"}, BindName: "n", Base: "b", Filter: "f", CA: "c"},
		}, 2, []byte{3}, 4, 5, []byte{6}, true},
		&RemoveProvider{Name: "n", If: 1},
		&SignOutUser{User: "u"},
		&ChangePassword{Node: "n", User: "u", Hash: "h", If: 1},
		&EndPass{Node: "n", User: "u", Pass: 1},
		&PutUser{User{Name: "n", Groups: []string{"g"}, Hash: "h", By: "b", At: 1}, 2, "", nil, nil, nil},
		&PutUser{User: User{Name: "n"}, Role: RoleAuthor},
		&PutUser{User: User{Name: "n", Disabled: true}, Disabled: new(true), Suspend: []string{"t"}},
		&RemoveUser{Name: "n", If: 1},
		&RemoveUser{Name: "n", Grantees: []Pair{{"a", "user:n"}}, Roles: []string{"r"}, KeepRole: true, Tokens: []string{"t"}},
		&RemoveAppGrants{App: "a", Grants: []string{"g"}},
		&EndConsoleSignIn{Node: "n", Actor: "a", Began: 1},
		&CloseSession{Session: "s", User: "u"},
		&EndInterruptions{Node: "n", Library: 1, Seen: 2},
		&AbandonWork{ID: "n", If: 1, Reason: "r"},
		&StageSeats{Data: []byte("d")},
		&AssignSeats{Kind: SeatDocument, Document: "d", Count: 1, Parts: [][]byte{{1}}, Data: []byte("u")},
		&MarkHome{HomeRequest{"n", 1, "d", 2}, true},
		&CreateUserToken{
			UserToken{
				ID: "i", Hash: []byte{1}, User: "u", Groups: []string{"g"}, Application: "a",
				Note: "n", Expires: 2, Revoked: 3, By: "b", Born: 4,
			},
		},
		&RevokeUserToken{ID: "i"},
		&LogOut{Node: "n", Of: 1},
		&PutGrant{Grant{Name: "n", Application: "a", Document: "d", Path: "p", To: []string{"t"}, By: "b", At: 1}, 2},
		&RemoveGrant{Name: "n", If: 1},
		&StageTransaction{Data: []byte("d")},
		&CommitTransaction{Version: "v", Parts: [][]byte{[]byte("p")}, Data: []byte("d")},
		&RequestRunAt{Task: "t", Values: []Pair{{"k", "v"}}, Only: Place{"n", "e"}},
		&ReadLog{Node: "n"},
		&MoveSession{"s", "u", "n/a", "n/b"},
		&SetEngine{ID: "n/e", If: 1, State: "draining", Reason: "r", Weight: 2},
		&SilenceWarning{Warning: "w", Until: 1, Reason: "r", End: true, If: 2},
		&TestAlarm{Until: 1},
		&PutReceiver{Receiver: Receiver{Name: "r", Format: "json", Codes: []string{"c"}}, KeyID: 1, Sealed: []byte("s"), If: 2},
		&RemoveReceiver{Name: "r", If: 1},
		&RecordAlerts{Changes: []Alert{{Key: "k", Since: 1, Text: "t", Told: []string{"r"}}}},
		&RecordDelivery{Name: "r", Created: 1, Through: 2, Sent: true, Failure: "f", Dropped: 3},
		&PutCatalogueEntry{
			Entry: CatalogueEntry{
				Document: "d", Title: "t", Text: "x", Category: "c", Picture: []byte{1}, Hidden: true, By: "b", At: 1,
			},
			KeepPicture: true, If: 2,
		},
		&RemoveCatalogueEntry{Document: "d", If: 1},
		&PutCertificate{
			Name: "a", Leaf: Leaf{Hosts: []string{"a"}, Issuer: "i", Fingerprint: "f", From: 1, Until: 3}, KeyID: 1, Sealed: []byte("s"),
		},
		&RecordOrder{
			Host: "a", Order: Order{"http-01", "r", 1, "e", 2, 3}, Leaf: Leaf{Directory: "d", Renew: 2}, KeyID: 1, Sealed: []byte("s"),
		},
		&RenewCertificate{Name: "a"}, &RemoveCertificate{Name: "a", If: 1},
		&PutSeatGroup{Group: "g", Seats: true},
		&SeatMember{Node: "n", User: "u", Group: "g"},
		&SkipOccurrence{OccurrenceID: id, State: OccurrenceSkipped, Reason: "r", Overlapped: true},
		&ReportCarrier{Node: "n", Library: 1, Disk: []byte{2}, Folder: "f", WarningList: []CarrierWarning{{"c", "t"}}},
	}
}

// TestReleasedCommandEncodingsDoNotChange compares the bytes of every kind with those that
// older logs hold. A difference means that old logs can no longer be read: append
// fields, never change, move or remove them.
func TestReleasedCommandEncodingsDoNotChange(t *testing.T) {
	var got strings.Builder
	seen := map[Kind]bool{}
	for _, c := range samples() {
		b, err := Encode(c)
		testkit.OK(t, err)
		fmt.Fprintf(&got, "%d %s %s\n", c.kind(), c.kind(), hex.EncodeToString(b))
		seen[c.kind()] = true
		back, err := Decode(b)
		testkit.OK(t, err)
		if diff := cmp.Diff(c, back, cmp.Exporter(func(reflect.Type) bool { return true })); diff != "" {
			t.Errorf("Decode(Encode(%s)) (-want +got):\n%s", c.kind(), diff)
		}
	}
	for k := range registry {
		if !seen[k] {
			t.Errorf("samples() has no command of kind %d (%s)", k, k)
		}
	}
	lines := slices.Collect(strings.Lines(got.String()))
	var frozen []string
	for name := range frozenSums() {
		if filepath.Base(name) != "commands.golden" {
			continue
		}
		for _, line := range goldenLines(t, filepath.Join("testdata", name)) {
			frozen = append(frozen, line)
			if !slices.Contains(lines, line) {
				t.Errorf("%s: this released encoding has changed, or its sample was edited; for a new field, add another sample:\n%s",
					name, line)
			}
		}
	}
	path := filepath.Join(levelDir(FeatureLevel), "commands.golden")
	added := strings.Join(slices.DeleteFunc(lines, func(line string) bool { return slices.Contains(frozen, line) }), "")
	if !levelIsOpen() {
		if added != "" {
			t.Errorf("these encodings are new:\n%s%s", added, advice(path))
		}
		return
	}

	if testkit.Updating() && !t.Failed() {
		writeGolden(t, path, []byte(added))
	}
	if diff := cmp.Diff(strings.Join(goldenLines(t, path), ""), added); diff != "" {
		t.Errorf("%s (-want +got):\n%s%s", path, diff, advice(path))
	}
}

// Older versions wrote commands without the fields that were appended later.
func TestCommandsWithoutTrailingFieldsStillDecode(t *testing.T) {
	b, err := pack(struct{ Key, Value string }{"k", "v"}) // SetSetting without If
	testkit.OK(t, err)
	c, err := Decode(append([]byte{codecVersion, 0, byte(KindSetSetting)}, b...))
	testkit.OK(t, err)
	if diff := cmp.Diff(&SetSetting{Key: "k", Value: "v"}, c); diff != "" {
		t.Errorf("Decode (-want +got):\n%s", diff)
	}
}

func TestSnapshotEncodingDoesNotChange(t *testing.T) {
	r := newReplica(t).init()
	r.must(&SetSetting{Key: "session.scope", Value: "document"})
	rejected, err := EncodeEntry(Entry{Now: StampOf(r.now), Items: []Item{r.item(&RemoveTask{Name: "x"})}})
	testkit.OK(t, err)
	applyWithTexts(t, r.f, rejected, func(int, Result) string { return `there is no task "x"` })

	s, err := r.f.Snapshot()
	testkit.OK(t, err)
	var b bytes.Buffer
	_, err = s.WriteTo(&b)
	testkit.OK(t, err)
	path := filepath.Join("testdata", "snapshot.golden")
	want, err := os.ReadFile(path)
	testkit.OK(t, err)
	if !bytes.Equal(want, b.Bytes()) {
		t.Error("the snapshot differs from snapshot.golden, want the released format unchanged")
	}
}

func TestSnapshotOfLevel2StillRestores(t *testing.T) {
	b, err := os.ReadFile(filepath.Join("testdata", "snapshot-level-2.golden"))
	testkit.OK(t, err)
	f := New(Options{})
	testkit.OK(t, f.Restore(bytes.NewReader(b)))
	v := f.View()
	if v.Revision() != 3 || SessionScope.In(v) != "document" || v.Token("admin") == nil || v.Token("admin").Scoped() {
		t.Errorf("restored revision %d, scope %s and tokens %+v; want 3, document and an unscoped admin token",
			v.Revision(), SessionScope.In(v), v.Tokens())
	}
}

func TestTooLargeCommandIsRefused(t *testing.T) {
	_, err := Encode(&SetSetting{Key: "k", Value: strings.Repeat("x", MaxCommandBytes)})
	if !IsCode(err, CodeLimit) {
		t.Fatalf("Encode of an oversized command = %v, want CodeLimit", err)
	}
}

func FuzzDecode(f *testing.F) {
	for _, c := range samples() {
		b, err := Encode(c)
		testkit.OK(f, err)
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		c, err := Decode(b)
		if err != nil {
			return
		}
		again, err := Encode(c)
		if err != nil {
			return // The input was more compact than usher's encoding, which exceeds the size limit, so there is nothing to compare.
		}
		back, err := Decode(again)
		if err != nil {
			t.Fatalf("Decode(Encode(c)) = %v, want no error", err)
		}
		third, err := Encode(back)
		if err != nil || !bytes.Equal(again, third) {
			t.Fatal("encoding a decoded command again changed its bytes, want them stable")
		}
		// Whatever was decoded must be applied or refused, never break the state.
		r := newReplica(t).init()
		before := r.f.View().Hash()
		res := r.apply(Item{ID: CommandID{0xff}, Known: 1, Command: again})
		if res[0].Code != "" {
			if v := r.f.View(); v.Revision() != 2 {
				t.Fatalf("revision after a rejected command = %d, want 2", v.Revision())
			}
		} else if r.f.View().Hash() == before {
			t.Fatal("a successful command left the hash unchanged, want a new one")
		}
	})
}

func FuzzDecodeEntry(f *testing.F) {
	b, _ := EncodeEntry(Entry{
		Now: 1, Items: []Item{{ID: CommandID{1}, Known: 2, Actor: Actor{ActorToken, "t", "n", "f"}, Command: []byte{1}}},
	})
	f.Add(b)
	f.Fuzz(func(t *testing.T, b []byte) {
		e, err := DecodeEntry(b)
		if err != nil {
			return
		}
		if len(e.Items) > MaxEntryItems {
			t.Fatalf("DecodeEntry returned %d items, want at most %d", len(e.Items), MaxEntryItems)
		}
		again, err := EncodeEntry(e)
		if err != nil {
			return
		}
		back, err := DecodeEntry(again)
		testkit.OK(t, err)
		if diff := cmp.Diff(e, back); diff != "" {
			t.Fatalf("DecodeEntry(EncodeEntry(e)) (-want +got):\n%s", diff)
		}
	})
}

func FuzzRestore(f *testing.F) {
	good, err := os.ReadFile(filepath.Join("testdata", "snapshot.golden"))
	if err == nil {
		f.Add(good)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		err := New(Options{}).Restore(bytes.NewReader(b))
		if err == nil && !bytes.Equal(b, good) && !slices.Equal(b[:7], []byte(snapshotMagic)) {
			t.Fatal("Restore accepted data without the snapshot's magic bytes, want an error")
		}
	})
}
