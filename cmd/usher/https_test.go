package main

import (
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/command/commandtest"
)

func TestHTTPSFlagAsksAboutTermsOnceAndAwaitsTheCertificate(t *testing.T) {
	const (
		add     = "application add wiki --host Wiki.example --engines wiki --https"
		stored  = `"door.https":"true"`
		consent = "PUT /v1/settings/acme.accept_terms"
		renewal = "POST /v1/certificates/wiki.example/renew"
		issued  = "wiki.example has a certificate from Example CA"
	)
	list := func(source, state, failure string) api.List[api.DoorCertificate] {
		return api.List[api.DoorCertificate]{Items: []api.DoorCertificate{
			{Name: "wiki.example", Hosts: []string{"wiki.example"}, Source: source, State: state, Error: failure, Issuer: "Example CA"},
		}}
	}
	none, pending, valid, failed := struct{}{}, list("acme", "pending", ""), list("acme", "valid", ""), list("acme", "failed", "no such host")
	order := []any{none, pending, valid}
	for _, c := range []struct {
		name, line, typed, setting string // typed is the user's input, or "" if there is no terminal
		certificates               []any
		want, not                  []string
	}{
		{"no terminal", add, "", "", order, []string{"exit 2", "--accept-terms"}, []string{"PUT"}},
		{"--yes is no consent", add + " --yes", "y\n", "", order, []string{"exit 2"}, []string{"PUT"}},
		{"declined", add, "n\n", "", order, []string{"exit 1"}, []string{"PUT"}},
		{"accepted", add, "y\n", "", order, []string{"exit 0", "[y/N]", stored, consent, "ordering a certificate", issued}, nil},
		{"accepted by flag", add + " --accept-terms", "", "", order, []string{"exit 0", consent + ` {"value":"true"}` + "\nPUT /v1/app"}, nil},
		{"accepted before", add, "", "acme.accept_terms", order, []string{"exit 0", issued}, []string{consent}},
		{"another CA", add, "", "acme.directory", order, []string{"exit 0", issued}, []string{consent}},
		{"own certificate", add, "", "", []any{list("operator", "valid", "")}, []string{"exit 0", stored}, []string{consent, "ordering"}},
		{"on hold", add + " --accept-terms", "", "cluster.hold", []any{pending}, []string{"exit 0", "cluster.hold is set"}, nil},
		{"order fails", add, "", "acme.directory", []any{none, failed}, []string{"exit 1", "no such host", "port 80 is in use"}, []string{renewal}},
		{"hint at limits", add, "", "acme.directory", []any{none, failed}, []string{"wait if the CA reports a limit"}, nil},
		{"retry", "application set wiki --https", "", "acme.directory", []any{failed, pending, valid}, []string{"exit 0", renewal, issued}, nil},
		{"off", "application set wiki --https=false", "", "", nil, []string{"exit 0", "PUT /v1/applications/wiki"}, []string{stored}},
	} {
		f, server := newFixture(t), newFakeAPI(t)
		wiki := api.Application{Name: "wiki", HostProblems: []string{"port 80 is in use"}, ApplicationSpec: api.ApplicationSpec{
			Hosts: []string{"wiki.example"}, Engines: []string{"wiki"}, Settings: map[string]string{"door.https": "true"},
		}}
		server.on("GET /v1/applications/wiki", wiki)
		server.on("PUT /v1/applications/wiki", wiki)
		server.on("GET /v1/settings/export", api.Settings{Settings: map[string]string{c.setting: "true"}})
		server.on("GET /v1/settings/"+c.setting, api.Setting{Value: "true"})
		server.on("GET /v1/certificates", c.certificates...)
		server.on(consent, none)
		server.on(renewal, none)
		f.Terminal.In, f.Stdin = c.typed != "", strings.NewReader(c.typed)
		expectParts(t, c.name, runCommand(t, f, server, strings.Fields(c.line)...), c.want, c.not)
	}
}

func TestHTTPSFlagUsesAPrivateCAForPrivateNames(t *testing.T) {
	const (
		add, convert = "application add wiki --engines wiki --https --host ", "application set wiki --https"
		created, put = "POST /v1/ca/doors/wiki.corp.internal", "PUT /v1/applications/wiki"
	)
	type certificates = api.List[api.DoorCertificate]
	none, root := certificates{}, certificates{Items: []api.DoorCertificate{
		{Name: "root:corp.internal", Source: "root", Hosts: []string{"corp.internal"}, Fingerprint: "0ld"},
	}}
	public := certificates{Items: append(root.Items[:1:1], api.DoorCertificate{
		Name: "wiki.corp.internal", Source: "acme", Expires: commandtest.Now(), NextOrder: commandtest.Now(),
	})}
	narrow := certificates{Items: []api.DoorCertificate{
		{Name: "root:wiki.corp.internal", Source: "root", Hosts: []string{"wiki.corp.internal"}, Fingerprint: "0ld"},
	}}
	const removed = "DELETE /v1/certificates/wiki.corp.internal"
	for _, c := range []struct {
		name, line, typed string
		before            certificates
		want, not         []string
	}{
		{"new", add + "wiki.corp.internal", "", none, []string{"exit 0", created, put, "f1f2", "/usher/ca"}, []string{"Encrypt"}},
		{"a root exists", convert, "", root, []string{"exit 0", put, "0ld"}, []string{"POST /v1/ca"}},
		{"a new root in a script", convert, "", none, []string{"exit 1", created, "f1f2"}, []string{put}},
		{"a new root, declined", convert, "n\n", none, []string{"exit 1", "[y/N]", "unchanged"}, []string{put}},
		{"a new root, accepted", convert, "y\n", none, []string{"exit 0", put}, nil},
		{"chosen domain", add + "wiki.corp.example --private-ca corp.example", "", none, []string{"exit 0", "doors/corp.example"}, nil},
		{"wider domain", "application set wiki --https --private-ca corp.internal", "", narrow,
			[]string{"exit 0", "POST /v1/ca/doors/corp.internal", "f1f2", "remove root:wiki.corp.internal"}, []string{"DELETE"}},
		{"foreign domain", add + "wiki.corp.example --private-ca other.example", "", none, []string{"exit 2"}, []string{"POST", put}},
		{"replacing, declined", convert + " --private-ca corp.internal", "n\n", public, []string{"exit 1"}, []string{put, "DELETE"}},
		{"replacing", convert + " --private-ca corp.internal", "y\n", public, []string{"exit 0", removed}, nil},
		{"not replacing", convert, "", public, []string{"exit 0"}, []string{"DELETE", "0ld"}},
	} {
		f, server := newFixture(t), newFakeAPI(t)
		wiki := api.Application{Name: "wiki", ApplicationSpec: api.ApplicationSpec{Hosts: []string{"wiki.corp.internal"}}}
		server.on("GET /v1/applications/wiki", wiki)
		server.on("GET /v1/applications", none)
		if c.line == convert {
			server.on("GET /v1/applications", api.List[api.Application]{Items: []api.Application{wiki}})
		}
		server.on(put, wiki)
		server.on(removed, none)
		server.on("GET /v1/settings/export", api.Settings{Settings: map[string]string{"acme.accept_terms": "true"}})
		server.on("GET /v1/certificates", c.before, certificates{Items: []api.DoorCertificate{
			{Name: "wiki.corp.internal", Source: "private", State: "valid"}, {Name: "wiki.corp.example", Source: "private", State: "valid"},
		}})
		server.on(created, api.PrivateCA{Root: api.PrivateRoot{Fingerprint: "f1f2"}})
		server.on("POST /v1/ca/doors/corp.internal", api.PrivateCA{Root: api.PrivateRoot{Fingerprint: "f1f2"}})
		server.on("POST /v1/ca/doors/corp.example", api.PrivateCA{Root: api.PrivateRoot{Fingerprint: "f1f2"}})
		f.Terminal.In, f.Stdin = c.typed != "", strings.NewReader(c.typed)
		expectParts(t, c.name, runCommand(t, f, server, strings.Fields(c.line)...), c.want, c.not)
	}
}

func expectParts(t *testing.T, name, got string, want, not []string) {
	t.Helper()
	for _, part := range want {
		if !strings.Contains(got, part) {
			t.Errorf("%s:\n%s\nwant %q", name, got, part)
		}
	}
	for _, part := range not {
		if strings.Contains(got, part) {
			t.Errorf("%s:\n%s\nwant no %q", name, got, part)
		}
	}
}

func TestApplicationThatNeedsHTTPSAsksOnlyAtATerminal(t *testing.T) {
	const https, consent = `"door.https":"true"`, "PUT /v1/settings/acme.accept_terms"
	for typed, turnsOn := range map[string]bool{"": false, "n\n": false, "y\n": true} {
		f, server := newFixture(t), newFakeAPI(t)
		wiki := api.Application{Name: "wiki", NeedsHTTPS: true, ApplicationSpec: api.ApplicationSpec{Hosts: []string{"wiki.example"}}}
		server.on("GET /v1/applications/wiki", wiki)
		server.on("PUT /v1/applications/wiki", wiki)
		server.on("GET /v1/settings/export", api.Settings{})
		server.on("GET /v1/certificates", api.List[api.DoorCertificate]{Items: []api.DoorCertificate{{Name: "wiki.example", State: "valid"}}})
		server.on(consent, struct{}{})
		f.Terminal.In, f.Stdin = typed != "", strings.NewReader(typed)
		want, not := []string{"exit 0"}, []string{https, consent}
		if turnsOn {
			want, not = append(want, not...), nil
		}
		expectParts(t, "typed "+typed, runCommand(t, f, server, strings.Fields("application add wiki --host wiki.example --engines wiki")...), want, not)
	}
}

func TestRotatingTheDoorsCASwitchesOnlyAfterConfirmation(t *testing.T) {
	const switched = `{"switch_to":"new"}`
	for typed, switches := range map[string]bool{"": false, "n\n": false, "y\n": true} {
		f, server := newFixture(t), newFakeAPI(t)
		server.on("GET /v1/ca/doors", api.List[api.PrivateCA]{Items: []api.PrivateCA{{Domain: "bi.lan"}}})
		server.on("POST /v1/ca/doors/bi.lan/rotate", api.PrivateCA{Domain: "bi.lan", Next: &api.PrivateRoot{Fingerprint: "new", PEM: "THE ROOT"}})
		f.Terminal.In, f.Stdin = typed != "", strings.NewReader(typed)
		want, not := []string{"THE ROOT", "exit 1"}, []string{switched}
		if switches {
			want, not = []string{"THE ROOT", "exit 0", switched}, nil
		}
		expectParts(t, "typed "+typed, runCommand(t, f, server, "ca", "rotate", "--doors"), want, not)
	}
}

func TestRotatingTheDoorsCAStopsIfThePreparedRootWasReplaced(t *testing.T) {
	for prepared, switches := range map[string]bool{"new": true, "present": true, "exposed": false} {
		f, server := newFixture(t), newFakeAPI(t)
		ca := api.PrivateCA{Domain: "bi.lan", Root: api.PrivateRoot{Fingerprint: "present"}, Next: &api.PrivateRoot{Fingerprint: prepared}}
		server.on("GET /v1/ca/doors", api.List[api.PrivateCA]{Items: []api.PrivateCA{ca}})
		ca.Next = &api.PrivateRoot{Fingerprint: "new", PEM: "THE ROOT"}
		server.on("POST /v1/ca/doors/bi.lan/rotate", ca)
		want, not := []string{"THE ROOT", "exit 1", "the root exposed that was prepared"}, []string{"switch_to"}
		if switches {
			want, not = []string{"exit 0", `{"switch_to":"new"}`}, nil
		}
		expectParts(t, "prepared "+prepared, runCommand(t, f, server, "ca", "rotate", "--doors", "--yes"), want, not)
	}
}
