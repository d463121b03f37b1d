package main

import (
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
)

func TestUserSignOutWarnsIfItEndsNoSession(t *testing.T) {
	for sessions, want := range []string{"0 open sessions", "1 open session"} {
		f, server := newFixture(t), newFakeAPI(t)
		server.fill()
		server.on("GET /v1/sessions", api.List[api.Session]{Items: make([]api.Session, sessions)})
		f.Vars["USHER_ADDRESS"] = server.URL
		code, out, warning := f.Do("user", "sign-out", "ada@corp.example", "--yes")
		if code != command.ExitDone || !strings.Contains(out, want) || strings.Contains(warning, "no session has") != (sessions == 0) {
			t.Errorf("sign out a user with %s: exit %d, %s%s; want exit 0, the count, and a warning only for none", want, code, out, warning)
		}
	}
}

func TestUsingTheLocalProviderCreatesItUnlessThatFails(t *testing.T) {
	const path = " /v1/providers/local"
	missing, found := refused(404, api.CodeNotFound, "no", ""), api.Provider{Name: "local"}
	for name, tt := range map[string]struct {
		provider, use any
		want, not     []string
	}{
		"new":      {missing, api.ProviderInUse{}, []string{"exit 0", "PUT" + path, `"kind":"local"`}, []string{"DELETE"}},
		"existing": {found, refused(409, api.CodeConflict, "no user", ""), []string{"no user"}, []string{"PUT", "DELETE"}},
		"refused":  {missing, refused(409, api.CodeConflict, "no user", ""), []string{"no user", "DELETE" + path}, []string{"exit 0"}},
	} {
		f, server := newFixture(t), newFakeAPI(t)
		server.on("GET"+path, tt.provider)
		server.on("PUT"+path, found)
		server.on("POST"+path+"/use", tt.use)
		expectParts(t, name, runCommand(t, f, server, "provider", "use", "local"), tt.want, tt.not)
	}
}

func TestRoleFlagRefusesUnknownRolesAndNamesAnEntryThatWins(t *testing.T) {
	f, server := newFixture(t), newFakeAPI(t)
	ada := api.User{Name: "ada", Groups: []string{"it"}, Role: "admin", Rule: "group:it=admin"}
	server.on("GET /v1/users/ada", ada)
	server.on("PUT /v1/users/ada", ada)
	expectParts(t, "unknown", runCommand(t, f, server, "user", "add", "ada", "--role", "boss"), []string{"exit 2", "author"}, []string{"PUT"})
	expectParts(t, "removed", runCommand(t, f, server, "user", "set", "ada", "--role", ""),
		[]string{`{"groups":["it"],"role":"none"}`}, nil)
}

func TestUserSetAddsAndRemovesGroupsAndKeepsTheOthers(t *testing.T) {
	f, server := newFixture(t), newFakeAPI(t)
	ada := api.User{Name: "ada", Groups: []string{"it", "staff"}}
	server.on("GET /v1/users/ada", ada)
	server.on("PUT /v1/users/ada", ada)

	for flags, want := range map[string]string{
		"--add-group hr --add-group HR --add-group IT": `{"groups":["it","staff","hr"]}`,
		"--remove-group Staff":                         `{"groups":["it"]}`,
		"--remove-group hr":                            "is not in the group hr",
		"--group hr":                                   `{"groups":["hr"]}`,
		"--group hr --add-group it":                    "exit 2",
		"--add-group hr --remove-group HR":             "exit 2",
		"--add-group hr --remove-group it":             `{"groups":["staff","hr"]}`,
	} {
		expectParts(t, flags, runCommand(t, f, server, append([]string{"user", "set", "ada"}, strings.Fields(flags)...)...), []string{want}, nil)
	}
}

func TestUserSetAsksAtATerminalBeforeGroupDropsOne(t *testing.T) {
	for _, tt := range []struct {
		flags, typed   string
		asks, isStored bool
	}{
		{"--group hr", "n", true, false}, {"--group hr", "y", true, true}, {"--group hr --yes", "", false, true},
		{"--group hr --group it", "", false, true}, {"--remove-group it", "", false, true},
	} {
		f, server := newFixture(t), newFakeAPI(t)
		server.on("GET /v1/users/ada", api.User{Name: "ada", Groups: []string{"it"}})
		server.on("PUT /v1/users/ada", api.User{Name: "ada"})
		f.Terminal.In, f.Stdin = true, strings.NewReader(tt.typed+"\n")

		got := runCommand(t, f, server, append([]string{"user", "set", "ada"}, strings.Fields(tt.flags)...)...)
		if strings.Contains(got, "take ada out of it?") != tt.asks || strings.Contains(got, "PUT") != tt.isStored {
			t.Errorf("%s, answered with %q: want a question: %t, and a change: %t, in:\n%s", tt.flags, tt.typed, tt.asks, tt.isStored, got)
		}
	}
}
