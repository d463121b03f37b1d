package admin

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// TestSeats lists, assigns, releases and frees seats, and checks the refusal if none is free.
func TestSeats(t *testing.T) { synctest.Test(t, testSeats) }

func testSeats(t *testing.T) {
	r := newTestCluster(t)
	ctx := t.Context()
	r.mustApply("NUMBER_OF_CLUSTER_NODES;3\nNAMED_CALS;1\nDOCUMENT_CALS;3\nSESSION_CALS;2\nUSAGE_CALS;1")
	r.tr.Must(t, &fsm.SetSetting{Key: "license.assign", Value: "none"})
	c := r.client(n2, r.token(fsm.RoleLicense, nil, nil))
	if s, err := c.AssignSeat(ctx, api.SeatSpec{User: `CORP\ada`}); err != nil || s.Kind != "named" || s.State != api.SeatAssigned ||
		!strings.HasPrefix(s.By, "token:") {
		t.Errorf("AssignSeat = %+v, %v; want a named seat, assigned by a token", s, err)
	}
	if _, err := c.AssignSeat(ctx, api.SeatSpec{User: "bob"}); problemCode(err) != api.Code(fsm.CodeSeat) {
		t.Errorf("AssignSeat without a free seat = %v, want the problem seat", err)
	}
	for _, user := range []string{"bob", "cy", "dee/."} {
		if _, err := c.AssignSeat(ctx, api.SeatSpec{User: user, Document: "a/b"}); err != nil {
			t.Error(err)
		}
	}
	take := func(n byte, node peer.ID, user, document, machine string) {
		r.tr.Must(t, &fsm.TakeSeat{
			Session: fsm.SessionID{n}, Node: node, Engine: "builtin", User: user, Document: document, Machine: machine,
		})
	}
	take(1, n1, `CORP\ada`, "x", "192.0.2.1")
	take(2, n1, "", "x", "192.0.2.2")
	take(3, n3, "eve", "x", "192.0.2.3")
	take(4, n3, "fay", "x", "192.0.2.4")
	r.tr.Must(t, &fsm.LeaveSeats{Node: n3, Sessions: []fsm.SessionID{{3}}})
	r.tr.Must(t, &fsm.LeaveSeats{Node: n3, Sessions: []fsm.SessionID{{4}}})

	list := func(f api.SeatFilter) string {
		t.Helper()
		l, err := api.All(ctx, func(ctx context.Context, opts ...api.Option) (api.List[api.Seat], error) {
			return c.Seats(ctx, f, opts...)
		})
		testkit.OK(t, err)
		var out []string
		for _, s := range l.Items {
			on := ""
			for _, n := range s.Nodes {
				on += "@" + n.Name
			}
			text := strings.Join([]string{s.Kind, s.User, s.Document, s.Machine, s.State + on}, " ")
			if !s.Free.IsZero() {
				text += " " + api.Duration(s.Free.Sub(r.tr.Now()).Round(time.Second)).String()
			}
			out = append(out, text)
		}
		return strings.Join(out, "\n")
	}
	all := strings.Join([]string{
		"document bob a/b  assigned", "document cy a/b  assigned", "document dee/. a/b  assigned",
		`named CORP\ada  192.0.2.1 in_use@alpha`,
		"session   192.0.2.2 in_use@alpha", "session eve  192.0.2.3 returning 15m",
		"usage fay x  returning 672h",
	}, "\n")
	all = strings.Replace(all, "session eve  192.0.2.3", "session eve  ", 1) // A held seat stores only the user, not the address.
	if diff := cmp.Diff(all, strings.ReplaceAll(list(api.SeatFilter{}), "session  x ", "session   ")); diff != "" {
		t.Errorf("Seats differs (-want +got):\n%s", diff)
	}
	for want, f := range map[string]api.SeatFilter{
		"document cy a/b  assigned":              {User: "cy"},
		"usage fay x  returning 672h":            {Kind: "usage"},
		`named CORP\ada  192.0.2.1 in_use@alpha`: {Node: "alpha", Kind: "named"},
		"":                                       {Node: "beta"},
	} {
		if got := list(f); got != want {
			t.Errorf("Seats(%+v) = %q, want %q", f, got, want)
		}
	}
	if _, err := c.Seats(ctx, api.SeatFilter{Kind: "golden"}); problemCode(err) != api.CodeInvalid {
		t.Errorf("Seats of an unknown kind = %v, want the problem invalid", err)
	}
	r.tr.Must(t, &fsm.LeaveSeats{Node: n1, Sessions: []fsm.SessionID{{1}}})
	if l, err := c.Seats(ctx, api.SeatFilter{Kind: "named"}); err != nil || len(l.Items) != 1 || l.Items[0].Used.Before(l.Items[0].Since) {
		t.Errorf("Seats(named) = %+v, %v; want one seat, last used after its assignment", l.Items, err)
	}
	take(5, n1, `CORP\ada`, "x", "192.0.2.1")
	if s, err := c.ReleaseSeat(ctx, `CORP\ada`, ""); err != nil || s.State != api.SeatReleased || s.Sessions != 1 {
		t.Errorf("ReleaseSeat of a seat in use = %+v, %v; want it released, with one session", s, err)
	}
	if s, err := c.ReleaseSeat(ctx, "dee/.", "a/b"); err != nil || s.State != api.SeatReturning || s.Free.After(r.tr.Now()) {
		t.Errorf("ReleaseSeat of an unused seat = %+v, %v; want it free at once", s, err)
	}
	if err := c.FreeDocument(ctx, "a/b"); err != nil {
		t.Error(err)
	}
	if err := c.FreeDocument(ctx, "a/b"); problemCode(err) != api.CodeNotFound {
		t.Errorf("a second FreeDocument = %v, want the problem not found", err)
	}
	l, err := c.License(ctx)
	want := []api.SeatUse{
		{Kind: "named", Owned: 1, Taken: 1},
		{Kind: "document", Owned: 3, Free: 3},
		{Kind: "session", Owned: 2, Taken: 2, Returning: 1},
		{Kind: "usage", Owned: 1, Taken: 1, Returning: 1},
	}
	if diff := cmp.Diff(want, l.Seats); diff != "" || err != nil {
		t.Errorf("License = %v, and its seats differ (-want +got):\n%s", err, diff)
	}
}

func TestSeatsFollowTheIgnoreCaseSetting(t *testing.T) {
	synctest.Test(t, testSeatsFollowTheIgnoreCaseSetting)
}

func testSeatsFollowTheIgnoreCaseSetting(t *testing.T) {
	r := newTestCluster(t)
	ctx := t.Context()
	r.mustApply("NUMBER_OF_CLUSTER_NODES;3\nNAMED_CALS;2")
	c := r.client(n1, r.token(fsm.RoleLicense, nil, nil))
	assign := func(want string) {
		t.Helper()
		if s, err := c.AssignSeat(ctx, api.SeatSpec{User: "Ada"}); err != nil || s.User != want {
			t.Errorf("AssignSeat(Ada) = %+v, %v; want a seat for %s", s, err, want)
		}
	}
	assign("Ada")
	r.tr.Must(t, &fsm.SetSetting{Key: "user.ignore_case", Value: "true"})
	assign("ada")
	if l, err := c.Seats(ctx, api.SeatFilter{User: "ADA"}); err != nil || len(l.Items) != 1 || l.Items[0].User != "ada" {
		t.Errorf("Seats(ADA) = %+v, %v; want the seat of ada", l.Items, err)
	}
	// The first call releases the seat under the old spelling, and the second the other one.
	for _, want := range []string{"Ada", "ada"} {
		if s, err := c.ReleaseSeat(ctx, "Ada", ""); err != nil || s.User != want {
			t.Errorf("ReleaseSeat(Ada) = %+v, %v; want the seat of %s", s, err, want)
		}
	}
}

func TestUnicodeSpellingsOfANameShareOneSeat(t *testing.T) {
	synctest.Test(t, testUnicodeSpellingsOfANameShareOneSeat)
}

func testUnicodeSpellingsOfANameShareOneSeat(t *testing.T) {
	r := newTestCluster(t)
	r.mustApply("NUMBER_OF_CLUSTER_NODES;3\nNAMED_CALS;2")
	c := r.client(n1, r.token(fsm.RoleLicense, nil, nil))
	for _, name := range []string{"J\u00fcrgen", "Ju\u0308rgen ", "\u00a0J\u00fcrgen"} {
		if s, err := c.AssignSeat(t.Context(), api.SeatSpec{User: name}); s.User != "J\u00fcrgen" &&
			problemCode(err) != api.Code(fsm.CodeExists) {
			t.Errorf("AssignSeat(%q) = %+v, %v; want the normalized name, or the problem exists", name, s, err)
		}
	}
	if l, err := c.Seats(t.Context(), api.SeatFilter{User: "Ju\u0308rgen"}); err != nil || len(l.Items) != 1 {
		t.Errorf("Seats = %+v, %v; want one seat", l.Items, err)
	}
	if _, err := c.ReleaseSeat(t.Context(), "Ju\u0308rgen ", ""); err != nil {
		t.Error(err)
	}
}

func TestSeatGroupsCountUsersAndWarnIfIneffective(t *testing.T) {
	synctest.Test(t, testSeatGroupsCountUsersAndWarnIfIneffective)
}

func testSeatGroupsCountUsersAndWarnIfIneffective(t *testing.T) {
	r := newTestCluster(t)
	ctx := t.Context()
	r.mustApply("NUMBER_OF_CLUSTER_NODES;3\nNAMED_CALS;2")
	c := r.client(n1, r.token(fsm.RoleLicense, nil, nil))
	if g, err := c.PutSeatGroup(ctx, "CN=Board, DC=Corp"); err != nil || g.Group != "cn=board,dc=corp" || len(g.Warnings) != 2 {
		t.Errorf("PutSeatGroup = %+v, %v; want the normalized name and two warnings", g, err)
	}
	r.tr.Must(t, &fsm.SetSetting{Key: "license.assign", Value: "none"})
	r.tr.Must(t, &fsm.SetSetting{Key: "user.source", Value: "sign-in"})
	if g, err := c.PutSeatGroup(ctx, "finance"); err != nil || len(g.Warnings) != 0 {
		t.Errorf("PutSeatGroup with suitable settings = %+v, %v; want no warnings", g, err)
	}
	r.tr.Must(t, &fsm.SeatMember{Node: n1, User: "ada", Group: "finance"})
	if l, err := c.SeatGroups(ctx); err != nil || len(l.Items) != 2 || l.Items[0].Users != 0 ||
		l.Items[1].Users != 1 || l.Items[1].InUse != 0 {
		t.Errorf("SeatGroups = %+v, %v; want two, with one user in finance", l.Items, err)
	}
	if l, err := c.Seats(ctx, api.SeatFilter{User: "ada"}); err != nil || len(l.Items) != 1 || l.Items[0].By != "group:finance" {
		t.Errorf("Seats(ada) = %+v, %v; want one, assigned by group:finance", l.Items, err)
	}
	if g, err := c.RemoveSeatGroup(ctx, "/Finance"); err != nil || g.Users != 1 {
		t.Errorf("RemoveSeatGroup = %+v, %v; want one user", g, err)
	}
	if _, err := c.RemoveSeatGroup(ctx, "finance"); problemCode(err) != api.CodeNotFound {
		t.Errorf("a second RemoveSeatGroup = %v, want the problem not found", err)
	}
}

func TestLicenseRoleAssignsALongListAndReadsItInPages(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	synctest.Test(t, func(t *testing.T) {
		r, ctx := newTestCluster(t), t.Context()
		r.mustApply("NUMBER_OF_CLUSTER_NODES;3\nNAMED_CALS;3000")
		c := r.client(n2, r.token(fsm.RoleLicense, nil, nil))

		var users []string
		for i := range 2500 {
			users = append(users, fmt.Sprintf("a-user-with-a-long-name-%04d@corp.example", i))
		}
		_, err := c.AssignSeat(ctx, api.SeatSpec{User: users[7]})
		testkit.OK(t, err)

		done, err := c.AssignSeats(ctx, api.SeatHolders{Users: append(users[:2:2], users...)})
		if err != nil || done.Assigned != 2499 || done.Held != 1 {
			t.Errorf("AssignSeats = %+v, %v; want 2499 assigned and 1 held", done, err)
		}

		all, err := api.All(ctx, func(ctx context.Context, page ...api.Option) (api.List[api.Seat], error) {
			return c.Seats(ctx, api.SeatFilter{}, page...)
		})
		testkit.OK(t, err)
		if !slices.EqualFunc(all.Items, users, func(s api.Seat, user string) bool { return s.User == user }) {
			t.Errorf("the pages have %d seats, want one for each user, in order", len(all.Items))
		}
	})
}
