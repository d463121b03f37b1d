package cluster

import (
	"slices"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

// stepCase is a cluster in which a step must name exactly the objects in want. All its other objects are near misses.
type stepCase struct {
	id    string
	facts facts
	want  []string
}

func taskStepCases() []stepCase {
	program := func(name, tag string, writes ...string) api.Task {
		return api.Task{Name: name, Program: "p", Tag: tag, Writes: writes}
	}
	request := func(name, method string, attempts int) api.Task {
		return api.Task{Name: name, HTTP: &api.HTTPCall{Method: method}, Attempts: attempts}
	}
	writable, appData := api.Library{Name: "share", Mode: fsm.ModeFolder}, api.Library{Name: api.AppDataLibrary, Mode: fsm.ModeFolder}
	libraries := []api.Library{writable, {Name: "sh", Mode: fsm.ModePublish}, {Name: "out", Mode: fsm.ModePublish}}

	return []stepCase{
		{"program_attempts", facts{tasks: []api.Task{
			{Name: "three", Program: "p", Attempts: 3}, {Name: "four", Program: "p", Attempts: 4}, {Name: "reload", Document: "d", Attempts: 3},
			{Name: "delayed", Program: "p", Attempts: 3, RetryDelay: api.Duration(time.Minute)},
		}}, []string{"three"}},
		{"request_attempts", facts{tasks: []api.Task{
			request("post", "POST", 3), request("patch", "PATCH", 3), request("put", "PUT", 3), request("chosen", "POST", 2),
		}}, []string{"post", "patch"}},
		{"undeclared_writes", facts{libraries: libraries, tasks: []api.Task{
			program("silent", ""), program("none", "", "none"), program("direct", "", "direct"), {Name: "reload", Document: "d"},
			{Name: "spread", Program: "p", Spread: "at-once"},
		}}, []string{"silent"}},
		{"undeclared_writes", facts{libraries: []api.Library{appData, libraries[2]}, tasks: []api.Task{program("silent", "")}}, nil},
		{"shared_node", facts{libraries: libraries, tasks: []api.Task{
			program("silent", ""), program("shared", "a", "share/x"), program("none", "b", "none"), program("output", "c", "out/x"),
		}}, []string{"silent", "shared"}},
		{"shared_node", facts{libraries: libraries, tasks: []api.Task{program("x", "a"), program("y", "a"), program("z", "b", "none")}}, nil},
		{"other_libraries", facts{libraries: libraries, tasks: []api.Task{
			program("output", "", "out/x"), program("both", "", "share/x", "out/x"), program("shared", "", "share/x"), program("silent", ""),
			{Name: "reload", Document: "d", Writes: []string{"out/d"}},
		}}, []string{"output", "both"}},
		{"all_of", facts{tasks: []api.Task{
			{Name: "joins", Triggers: []string{"external", "all-of a b within 1h"}}, {Name: "follows", Triggers: []string{"after all-of failed"}},
		}}, []string{"joins"}},
	}
}

func accessStepCases() []stepCase {
	token := func(id, state string, documents ...string) api.Token {
		return api.Token{ID: id, Name: "ci", State: state, Documents: documents}
	}
	ada := []api.User{{Name: "ada", Groups: []string{"hr"}}}
	userTokens := facts{users: ada, tokens: api.HeldTokens{User: []api.UserToken{
		{ID: "same", User: "ada", Groups: []string{"HR"}, State: api.TokenValid},
		{ID: "other", User: "ada", Groups: []string{"it", "ops"}, State: api.TokenSuspended},
		{ID: "bare", User: "ada", State: api.TokenValid},
		{ID: "ended", User: "ada", Groups: []string{"hr", "it"}, State: api.TokenRevoked},
		{ID: "robot", User: "robot", Groups: []string{"hr", "it"}, State: api.TokenValid},
	}}}

	return []stepCase{
		{"grant_slash", facts{grants: []api.Grant{
			{Name: "slash", Path: "/hr/"}, {Name: "folder", Path: "/hr/*"}, {Name: "root", Path: "/"}, {Name: "document", Document: "hr/"},
		}}, []string{"slash"}},
		{"app_tokens", facts{tokens: api.HeldTokens{API: []api.Token{
			token("one", api.TokenValid, "apps/sales/*", "apps:sales"), token("two", api.TokenValid, "apps:sales", "apps:hr"),
			token("pattern", api.TokenValid, "apps/*/*"), token("ended", api.TokenExpired, "apps:sales"), token("unlimited", api.TokenValid),
		}}}, []string{"one (ci)"}},
		{"token_groups", userTokens, []string{"same (ada in HR)"}},
		{"token_extra_groups", userTokens, []string{"other (ada in it and ops)"}},
		{"join_tokens", facts{users: ada, tokens: api.HeldTokens{
			API: []api.Token{{ID: "adas", By: "user:own/ada"}},
			Join: []api.JoinToken{
				{ID: "own", By: "user:own/ada", State: api.TokenValid}, {ID: "indirect", By: "token:adas", State: api.TokenValid},
				{ID: "roots", By: "local:root", State: api.TokenValid}, {ID: "used", By: "user:own/ada", State: api.TokenUsedUp},
			},
		}}, []string{"own (by ada)", "indirect (by ada)"}},
	}
}

func applicationStepCases() []stepCase {
	with := func(name, key, value string) api.Application {
		return api.Application{Name: name, EngineURLs: []string{"https://engine.internal"}, Settings: map[string]string{key: value}}
	}
	jwt := []api.Setting{{Key: "user.source", Value: "jwt"}, {Key: "user.jwt_header", Value: "X-Jwt"}}
	trusted := append(slices.Clip(jwt), api.Setting{Key: "door.trusted_networks", Value: "192.0.2.0/24"})
	const authorities = "engine.certificate_authorities"

	return []stepCase{
		{"app_writes", facts{warnings: []api.Warning{
			{Code: api.WarnAppWrites, Object: api.WarningObject{Name: "apps:survey"}},
			{Code: api.WarnDocumentFailed, Object: api.WarningObject{Name: "apps:broken"}},
		}}, []string{"survey"}},
		{"jwt_streams", facts{settings: trusted, applications: []api.Application{
			{Name: "inherits"}, with("bearer", "user.jwt_header", "authorization"), with("cookie", "user.jwt_cookie", "jwt"),
			with("header", "user.source", "header"),
		}}, []string{"inherits"}},
		{"jwt_streams", facts{settings: jwt, applications: []api.Application{{Name: "untrusted"}}}, nil},
		{"engine_ca", facts{settings: []api.Setting{{Key: authorities, Value: "AAAA"}}, applications: []api.Application{
			with("own", authorities, "BBBB"), with("emptied", authorities, ""), {Name: "no-url"},
		}}, []string{"own"}},
	}
}

func TestEachUpgradeStepNamesWhatItConcernsAndNoNearMiss(t *testing.T) {
	cases := slices.Concat(taskStepCases(), accessStepCases(), applicationStepCases())
	for _, tt := range cases {
		steps := upgradeSteps(tt.facts)
		i := slices.IndexFunc(steps, func(s upgradeStep) bool { return s.ID == tt.id })
		if i < 0 {
			t.Errorf("there is no step %s", tt.id)
		} else if got := steps[i].names(); !slices.Equal(got, tt.want) {
			t.Errorf("step %s names %q, want %q", tt.id, got, tt.want)
		}
	}

	for _, s := range upgradeSteps(facts{}) {
		if !slices.ContainsFunc(cases, func(tt stepCase) bool { return tt.id == s.ID && len(tt.want) > 0 }) {
			t.Errorf("step %s has no case that it names", s.ID)
		}
		if len(s.names()) > 0 {
			t.Errorf("step %s names %q in an empty cluster, want nothing", s.ID, s.names())
		}
	}
}

func TestUpgradeStepsLeadToThisRelease(t *testing.T) {
	if stepsLevel != fsm.FeatureLevel {
		t.Errorf("upgradeSteps leads to level %d; replace its rows with those for level %d", stepsLevel, fsm.FeatureLevel)
	}
}
