package main

import (
	"encoding/csv"
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/license"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/command/commandtest"
	"github.com/ushercluster/usher/fsm"
)

// TestVendorCanCreateAKeyAndSignALicense covers a vendor's workflow: creating a key, signing a license, and the errors. The licenses are
// synthetic.
func TestVendorCanCreateAKeyAndSignALicense(t *testing.T) {
	dir := t.TempDir()
	at := func(name string) string { return filepath.Join(dir, name) }
	for name, text := range map[string]string{
		"fixed.key": "usher-license-key-" + strings.Repeat("A", 43) + "\n",
		"plain.lef": "synthetic sample\r\nNUMBER_OF_CLUSTER_NODES;2\r\nNAMED_CALS;25;;2031-12-31\r\n",
		"bad.lef":   "SAMPLE_NOTE;synthetic\nNAMED_CALS 25\nTOKENS;1;soon\n",
		"long.lef":  strings.Repeat("A;1\n", 10_000),
	} {
		testkit.OK(t, os.WriteFile(at(name), []byte(text), 0o600))
	}
	drawn := regexp.MustCompile(`usher-license-(key|signer)-[A-Za-z0-9_-]{43}`)
	var b strings.Builder
	for _, args := range [][]string{
		{"license"},
		{"license", "keygen"},
		{"license", "keygen", "--output", "json"},
		{"license", "keygen", "--out", at("new.key")},
		{"license", "keygen", "--out", at("new.key")},
		{"license", "keygen", "--out", at("new.key"), "--force", "--output", "json"},
		{"license", "keygen", "--out", dir},
		{"license", "keygen", "--out", "-"},
		{"license", "keygen", "--out", at("absent/new.key")},
		{"license", "sign", at("plain.lef"), "--key", at("fixed.key")},
		{"license", "sign", at("plain.lef"), "--key", at("fixed.key"), "--out", at("signed.lef")},
		{"license", "sign", at("plain.lef"), "--key", at("fixed.key"), "--out", at("signed.lef")},
		{"license", "sign", at("plain.lef"), "--key", at("fixed.key"), "--out", at("signed.lef"), "--force", "--output", "json"},
		{"license", "sign", at("signed.lef"), "--key", at("fixed.key")},
		{"license", "sign", at("bad.lef"), "--key", at("fixed.key")},
		{"license", "sign", at("long.lef"), "--key", at("fixed.key")},
		{"license", "sign", at("absent.lef"), "--key", at("fixed.key")},
		{"license", "sign", at("plain.lef"), "--key", at("plain.lef")},
		{"license", "sign", at("plain.lef"), "--key", at("absent.key")},
		{"license", "sign", at("plain.lef")},
		{"license", "sign", "-", "--key", "-"},
		{"license", "sign"},
	} {
		code, out, err := newFixture(t).Do(args...)
		text := transcript(args, code, out, err, "")
		if args[len(args)-1] != at("fixed.key") && strings.Contains(text, "keygen") {
			text = drawn.ReplaceAllString(text, "usher-license-$1-(drawn)")
		}
		b.WriteString(text + "\n")
	}
	commandtest.Golden(t, "license.txt", strings.ReplaceAll(b.String(), dir, "/dir"))
}

func TestLicenseKeyFileIsPrivateAndNotOverwritten(t *testing.T) {
	f := newFixture(t)
	key := filepath.Join(t.TempDir(), "vendor.key")
	if code, out, err := f.Do("license", "keygen", "--out", key); code != 0 || strings.Contains(out+err, "usher-license-key-") {
		t.Fatalf("keygen --out: exit %d, %s%s; want exit 0 without printing the key", code, out, err)
	}
	first, err := os.ReadFile(key)
	info, statErr := os.Stat(key)
	testkit.OK(t, errors.Join(err, statErr))
	if !f.Facts.Windows && info.Mode().Perm() != 0o600 {
		t.Errorf("the key file has mode %v, want 0600", info.Mode())
	}
	if code, _, _ := f.Do("license", "keygen", "--out", key); code != command.ExitFailed {
		t.Errorf("keygen over an existing key: exit %d, want a failure", code)
	}
	if now, err := os.ReadFile(key); err != nil || string(now) != string(first) {
		t.Errorf("the key file changed (%v), want it kept", err)
	}
	f.Stdin = strings.NewReader("TOKENS;5\n")
	code, out, errText := f.Do("license", "sign", "-", "--key", key)
	public, err := license.PublicOf(string(first))
	if l, perr := license.Parse([]byte(out)); code != 0 || err != nil || perr != nil || l.Signer != public || l.Text != "TOKENS;5\n" {
		t.Errorf("license sign: exit %d, %v, %v, %s%s; want the text signed by the key", code, err, perr, out, errText)
	}
}

// licenseLines returns the test cases for license commands in a healthy cluster.
func licenseLines() []commandLine {
	const file = "testdata/site.lef"
	return []commandLine{
		{"license-check", []string{"license", "check", file}},
		{"license-apply", []string{"license", "apply", file, "--serial", "1600 0123", "--control", "777", "--yes"}},
		{"license-show", []string{"license", "show"}},
		{"license-history", []string{"license", "history"}},
		{"license-export", []string{"license", "export"}},
		{"license-remove", []string{"license", "remove", "--yes"}},
		{"license-seats", []string{"license", "seats", "--user", "ada", "--kind", "named"}},
		{"license-quarantine", []string{"license", "quarantine"}},
		{"license-assign", []string{"license", "assign", "ada"}},
		{"license-assign-group", []string{"license", "assign", "--group", "finance"}},
		{"license-groups", []string{"license", "groups"}},
		{"license-release-group", []string{"license", "release", "--group", "finance", "--yes"}},
		{"license-release", []string{"license", "release", `CORP\ada`}},
		{"license-release-document", []string{"license", "release", "ada", "--document", "sales"}},
		{"license-release-deleted", []string{"license", "release", "--document", "sales", "--deleted"}},
	}
}

// licenseErrors returns the error cases for licenses and seats, and those for a cluster without a license.
func licenseErrors() []errorCase {
	const file = "testdata/site.lef"
	same := licenseChange()
	same.Same, same.Changes, same.Losses = true, nil, nil
	return []errorCase{
		{"license-none", []string{"license", "show"}, func(a *fakeAPI) {
			a.on("GET /v1/license", api.License{Standing: "none"})
		}},
		{"license-required", []string{"license", "show"}, func(a *fakeAPI) {
			a.on("GET /v1/license", api.License{
				Standing: "none", Limited: true, Notes: []string{"there is no license, so no session can be opened"},
			})
		}},
		{"license-again", []string{"license", "apply", file}, func(a *fakeAPI) { a.on("POST /v1/license/check", same) }},
		{"license-check-again", []string{"license", "check", file}, func(a *fakeAPI) { a.on("POST /v1/license/check", same) }},
		{"license-losses-not-asked", []string{"license", "apply", file}, func(*fakeAPI) {}},
		{"license-first", []string{"license", "apply", file}, func(a *fakeAPI) {
			first := licenseChange()
			first.Row, first.Losses = api.Row{}, nil
			a.on("POST /v1/license/check", first)
		}},
		{"license-malformed", []string{"license", "apply", file}, func(a *fakeAPI) {
			a.on("POST /v1/license/check", refused(422, api.CodeInvalid,
				"the license cannot be read, and nothing was changed:\nline 2: it has 5 columns\nline 7: there is no attribute",
				"mend the file"))
		}},
		{"license-absent", []string{"license", "check", "testdata/absent.lef"}, func(*fakeAPI) {}},
		{"license-overtaken", []string{"license", "apply", file, "--yes"}, func(a *fakeAPI) {
			a.on("PUT /v1/license", refused(412, api.CodePrecondition, "the license was changed", ""))
		}},
		{"license-control-twice", []string{"license", "check", file, "--control", "1", "--control-file", file}, func(*fakeAPI) {}},
		{"license-remove-not-asked", []string{"license", "remove"}, func(*fakeAPI) {}},
		{"seat-none-free", []string{"license", "assign", "bob"}, func(a *fakeAPI) {
			a.on("POST /v1/seats", refused(409, "no_seat", "no named seat is free: the license has 25, and 25 are taken",
				"usher license seats shows who has them"))
		}},
		{"seat-release-in-use", []string{"license", "release", "ada"}, func(a *fakeAPI) {
			s := seats()[1]
			s.State, s.Free = api.SeatReleased, time.Time{}
			a.on("DELETE /v1/seats/users/ada", s)
		}},
		{"seat-release-twice", []string{"license", "release", "ada"}, func(a *fakeAPI) {
			a.on("DELETE /v1/seats/users/ada", refused(409, api.Code(fsm.CodeState), "the seat of ada was released already", ""))
		}},
		{"seats-by-group", []string{"license", "seats"}, func(a *fakeAPI) {
			all := seats()
			all[1].By = "group:finance"
			a.on("GET /v1/seats", api.List[api.Seat]{Items: all})
		}},
		{"seat-group-not-asked", []string{"license", "release", "--group", "/Finance"}, func(*fakeAPI) {}},
		{"seat-group-and-user", []string{"license", "assign", "ada", "--group", "finance"}, func(*fakeAPI) {}},
		{"seat-group-unknown", []string{"license", "release", "--group", "other"}, func(a *fakeAPI) {
			a.on("DELETE /v1/seats/groups/other", refused(404, "not_found", `no seats come by the group "other"`, ""))
		}},
		{"seat-release-empty-document", []string{"license", "release", "ada", "--document", ""}, func(*fakeAPI) {}},
		{"seat-assign-empty-document", []string{"license", "assign", "ada", "--document", ""}, func(*fakeAPI) {}},
		{"seat-release-nobody", []string{"license", "release", "--document", "sales"}, func(*fakeAPI) {}},
		{"seat-deleted-of-a-user", []string{"license", "release", "ada", "--document", "sales", "--deleted"}, func(*fakeAPI) {}},
		{"csv-of-nothing", []string{"node", "list", "--output", "csv"}, func(*fakeAPI) {}},
	}
}

func licenseNow() api.License {
	day := func(m time.Month, d int) time.Time { return time.Date(2030, m, d, 0, 0, 0, 0, time.UTC) }
	return api.License{
		Row: api.Row{Etag: "700"}, Standing: "ending", Ends: day(1, 20), Until: day(6, 30),
		Serial: "1600 0123", By: "token:tttttttt", At: commandtest.Ago(time.Hour),
		Terms: []api.LicenseTerm{
			{Kind: "nodes", Count: 2, Valid: true}, {Kind: "named", Count: 25, Until: day(1, 20), Valid: true},
			{Kind: "named", Count: 40, From: day(1, 20)},
		},
		Unknown: []string{"PRODUCTLEVEL;10"},
		Nodes: api.LicenseNodes{
			Active: 2, Limit: 2, Standby: []api.StandbyNode{{Node: ref(id3, "bi-3"), Reason: "the license allows no more active nodes"}},
		},
		Limited: true,
		Seats: []api.SeatUse{
			{Kind: "named", Owned: 25, Taken: 12, Returning: 1, Free: 13}, {Kind: "session", Owned: 5, Taken: 4, Leased: 1},
		},
		Notes: []string{"a part of the license, 25 named seats, expires after 2030-01-19, in 17 days: apply a new license with usher license apply FILE"},
	}
}

func licenseChange() api.LicenseChange {
	return api.LicenseChange{
		Row:     api.Row{Etag: "700"},
		Changes: []api.AuditChange{{Field: "nodes", Before: "3", After: "2"}, {Field: "serial", After: "1600 0123"}},
		Losses:  []string{"the license allows 2 active nodes, and there are 3: bi-3 goes on standby"}, License: licenseNow(),
	}
}

func seats() []api.Seat {
	on := []api.Ref{ref(id1, "bi-1"), ref(id2, "bi-2")}
	return []api.Seat{
		{Kind: "document", State: api.SeatAssigned, User: "@bob", Document: "sales, north", By: "token:tttttttt", Since: commandtest.Ago(48 * time.Hour)},
		{Kind: "named", State: api.SeatInUse, User: "ada", Machine: "192.0.2.7", Sessions: 2, Nodes: on, Since: commandtest.Ago(time.Hour)},
		{Kind: "named", State: api.SeatReleased, User: "cy", Machine: "192.0.2.8", Sessions: 1, Nodes: on[:1], Since: commandtest.Ago(time.Hour)},
		{Kind: "usage", State: api.SeatReturning, Document: "sales", Since: commandtest.Ago(time.Hour), Free: commandtest.Now().Add(27 * 24 * time.Hour)},
	}
}

func (a *fakeAPI) fillLicense() {
	a.on("GET /v1/license", licenseNow())
	a.on("POST /v1/license/check", licenseChange())
	a.on("PUT /v1/license", licenseChange())
	a.on("DELETE /v1/license", api.License{Standing: "none"})
	a.on("GET /v1/license/history", api.List[api.LicenseEntry]{Items: []api.LicenseEntry{
		{Number: 2, Removed: true, By: "local:root", At: commandtest.Ago(time.Hour)},
		{Number: 1, Serial: "1600 0123", Terms: licenseNow().Terms, Until: commandtest.Now().Add(time.Hour), By: "token:tttttttt", At: commandtest.Ago(2 * time.Hour)},
	}})
	a.on("GET /v1/license/file", api.LicenseFile{
		LicenseSpec: api.LicenseSpec{Text: "NAMED_CALS;25\n", Serial: "1600 0123"}, Withheld: true,
	})
	a.on("GET /v1/seats", api.List[api.Seat]{Items: seats()})
	a.on("POST /v1/seats", seats()[1])
	finance := api.SeatGroup{Group: "finance", Users: 12, InUse: 3, By: "token:tttttttt", At: commandtest.Ago(time.Hour)}
	a.on("GET /v1/seats/groups", api.List[api.SeatGroup]{
		Items: []api.SeatGroup{{Group: "cn=board,dc=corp", By: "local:root", At: commandtest.Ago(2 * time.Hour)}, finance},
	})
	a.on("DELETE /v1/seats/groups/finance", finance)
	finance.Warnings = []string{"users outside the group also get named seats while some are free, because license.assign is both"}
	a.on("PUT /v1/seats/groups/finance", finance)
	returning := seats()[1]
	returning.State, returning.Free = api.SeatReturning, commandtest.Now().Add(24*time.Hour)
	a.on(`DELETE /v1/seats/users/CORP\ada`, returning)
	a.on("DELETE /v1/seats/users/ada", seats()[0])
	a.on("DELETE /v1/seats/documents/sales", struct{}{})
}

func TestSeatsCSVIsValidAndEscapesFormulas(t *testing.T) {
	f, api := newFixture(t), newFakeAPI(t)
	api.fill()
	f.Vars["USHER_ADDRESS"] = api.URL
	code, out, errText := f.Do("license", "seats", "--output", "csv")
	rows, err := csv.NewReader(strings.NewReader(out)).ReadAll()
	if code != 0 || errText != "" || err != nil {
		t.Fatalf("license seats as CSV: exit %d, %q, %v; want exit 0 and valid CSV", code, errText, err)
	}
	want := [][]string{
		{"kind", "user", "document", "machine", "state", "sessions", "nodes", "by", "since", "free"},
		{"document", "'@bob", "sales, north", "", "assigned", "0", "", "token:tttttttt", "2029-12-31T03:04:05Z", ""},
		{"named", "ada", "", "192.0.2.7", "in_use", "2", "bi-1 bi-2", "", "2030-01-02T02:04:05Z", ""},
		{"named", "cy", "", "192.0.2.8", "released", "1", "bi-1", "", "2030-01-02T02:04:05Z", ""},
		{"usage", "", "sales", "", "returning", "0", "", "", "2030-01-02T02:04:05Z", "2030-01-29T03:04:05Z"},
	}
	if diff := cmp.Diff(want, rows); diff != "" {
		t.Errorf("license seats as CSV (-want +got):\n%s", diff)
	}
}

func TestLicenseCheckConvertsUTF16AndRejectsOtherEncodings(t *testing.T) {
	for in, want := range map[string]string{
		"\xff\xfeA\x00;\x001\x00\n\x00\n\x00B\x00;\x002\x00": `{"text":"A;1\n\nB;2"}`,
		"A;1\n\nN;Gr\xf6\xdfe":                               "",
	} {
		f, api := newFixture(t), newFakeAPI(t)
		api.fill()
		f.Vars["USHER_ADDRESS"] = api.URL
		f.Stdin = strings.NewReader(in)
		code, _, errText := f.Do("license", "check", "-")
		if received := api.requests(); !strings.HasSuffix(strings.TrimSpace(received), want) || (received == "") != (want == "") {
			t.Errorf("license check of %q sent %q, want %q", in, received, want)
		}
		if want == "" && (code != command.ExitFailed || !strings.Contains(errText, "line 3: it is not UTF-8")) {
			t.Errorf("license check: exit %d, %s; want a failure because line 3 is not UTF-8", code, errText)
		}
	}
}
