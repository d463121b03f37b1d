package clustertest

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"go.yaml.in/yaml/v3"

	"github.com/ushercluster/usher/agent/admin/clusterfile"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

// The tests in this file make each change twice, in clusters of their own: by its route, and by the cluster file that means the same.

// statedDifferences lists the changes whose results differ on purpose, with the reasons.
var statedDifferences = map[string]string{
	// A file is applied again and again, so it leaves alone what an operator has set in the meantime.
	"applications/hr omits maintenance":  "the file keeps the maintenance",
	"settings/sign_in.access is removed": "the file keeps granted, which the first grant has set",
	"applications/hr omits settings":     "the same",
	"receivers/chat omits format":        "the file keeps the format, and the route derives it from the address",
	"nodes/n1 is removed":                "a file prunes no node",
	"the library of the apps is removed": "a file prunes no library that has files",

	// A request may come from a client that does not know a field, while a file holds the whole object.
	"catalogue/<< omits picture":       "the route keeps the picture",
	"tasks/a report omits reason":      "the route keeps the reason for a pause",
	"providers/directory omits keytab": "the route keeps the keytab",

	// A file has often been written before a change that it would undo, so it needs --widen for that.
	"applications/hr omits seats":       "the file widens access",
	"HTTPS ends although users sign in": "the file also widens access",
	"HTTPS ends without sign-in":        "the file widens access",

	// A file may come before its machines, and is never completed.
	"an engine does not respond":              "the file warns instead of refusing",
	"a grant names the unused default":        "the file warns instead of refusing",
	"a new application lacks HTTPS":           "the route adds it, and the file is refused with the line to add",
	"a grant opens what another one reserves": "the file names it, but needs no --widen",
}

// routeBodies has the body of each section's route, and those of its fields that no file has.
var routeBodies = map[string]struct {
	body      any
	routeOnly []string
}{
	"providers":    {api.ProviderChange{}, []string{"keytab_rc4", "no_keytab"}},
	"libraries":    {api.LibrarySpec{}, nil},
	"settings":     {api.SettingValue{}, nil},
	"applications": {api.ApplicationSpec{}, nil},
	"users":        {api.UserChange{}, []string{"role"}},
	"grants":       {api.GrantSpec{}, nil},
	"rules":        {api.RuleSpec{}, nil},
	"secrets":      {api.SecretValue{}, nil},
	"tasks":        {api.TaskSpec{}, nil},
	"catalogue":    {api.CatalogueChange{}, nil},
	"receivers":    {api.ReceiverChange{}, nil},
	"nodes":        {api.NodeUpdate{}, []string{"weight", "priority", "public_name"}},
}

// An objectEdit stores or removes one object.
type objectEdit struct {
	title         string
	section, name string
	body          map[string]any // as the route takes it, but with a task's pause; nil removes the object
	query         string
}

// editResult is what a caller who accepts nothing at first, and then everything, can observe of an edit.
type editResult struct {
	IsRefused bool
	Questions []string
	State     string

	said     string
	warnings []string
}

type fileObjects = map[string]map[string]any

func exportedObjects(c *Cluster) (text string, objects fileObjects) {
	f, err := c.Node(1).API().ExportCluster(c.T.Context())
	testkit.OK(c.T, err)
	testkit.OK(c.T, yaml.Unmarshal([]byte(f.YAML), &objects))
	return f.YAML, objects
}

func jsonOf(value any) string {
	text, _ := json.Marshal(value) // The values come from JSON or YAML.
	return string(text)
}

// defaultStart matches the time of a commit as the start of a task. It depends on the election.
var defaultStart = regexp.MustCompile(`start: "2000-.*`)

func resultOf(c *Cluster, line string) (out editResult) {
	a := sendLine(c, line, api.HeaderAsk, "true", api.HeaderWiden, api.WidenNever)
	out.said = fmt.Sprint(a)
	for _, caution := range a.Cautions {
		if caution.Kind == api.CodeWidensAccess { // Whether a request names the cause matters only for a route.
			caution.Ask = api.AskAlways
		}
		if caution.Ask != "" {
			out.Questions = append(out.Questions, fmt.Sprint(caution))
		}
	}
	slices.Sort(out.Questions)

	if len(out.Questions) > 0 {
		a = sendLine(c, line, api.HeaderWiden, api.WidenAllow)
	}
	for _, caution := range a.Cautions {
		out.warnings = append(out.warnings, caution.Text)
	}
	if strings.Contains(line, "/v1/cluster/apply") {
		out.warnings = a.Warnings
	}
	for _, token := range c.Node(1).Agent.View().Tokens() { // Their IDs are random.
		for i := range out.warnings {
			out.warnings[i] = strings.ReplaceAll(out.warnings[i], token.ID, "ID")
		}
	}

	out.IsRefused = a.Code != ""
	out.State, _ = exportedObjects(c)
	out.State = defaultStart.ReplaceAllString(out.State, "start: now")
	return out
}

func (e objectEdit) byRoute(c *Cluster) editResult {
	path := "/v1/" + e.section + "/" + url.PathEscape(e.name)
	switch {
	case e.section == "nodes" && e.body["tags"] == nil:
		return resultOf(c, "PATCH "+path+` {"tags": []}`)
	case e.section == "nodes":
		return resultOf(c, "PATCH "+path+" "+jsonOf(e.body))
	case e.body == nil:
		return resultOf(c, "DELETE "+path)
	}

	body := maps.Clone(e.body)
	delete(body, "paused")
	delete(body, "reason")
	out := resultOf(c, "PUT "+path+e.query+" "+jsonOf(body))
	switch {
	case out.IsRefused || e.body["paused"] == nil:
		return out
	case e.body["paused"] == false:
		return resultOf(c, "POST "+path+"/resume")
	}
	return resultOf(c, "POST "+path+"/pause "+jsonOf(map[string]any{"reason": e.body["reason"]}))
}

func (e objectEdit) byFile(c *Cluster) editResult {
	in := api.ClusterApply{Secrets: map[string]string{}, Prune: e.body == nil}
	entry := maps.Clone(e.body)
	for field, value := range entry {
		if text, isText := value.(string); isText && e.isSecret(field) {
			entry[field], in.Secrets[field] = "${secret:"+field+"}", text
		}
	}

	_, stored := exportedObjects(c)
	section := map[string]any{e.name: entry}
	switch {
	case e.body == nil:
		section = map[string]any{}
		maps.Copy(section, stored[e.section])
		delete(section, e.name)
	case e.section == "settings" || e.section == "secrets":
		section[e.name] = entry["value"]
	}

	in.File = []byte(jsonOf(fileObjects{e.section: section}))
	return resultOf(c, "POST /v1/cluster/apply "+jsonOf(in))
}

func (e objectEdit) isSecret(field string) bool {
	return slices.Contains([]string{"password", "secret", "keytab", "address"}, field) || e.section == "secrets" || e.name == "user.jwt_secret"
}

// compareWays makes some edits both ways. setUp returns the cluster for each way.
func compareWays(t *testing.T, setUp func(*testing.T) *Cluster, edits []objectEdit) {
	t.Helper()
	var results [2][]editResult
	for i, way := range []func(objectEdit, *Cluster) editResult{objectEdit.byRoute, objectEdit.byFile} {
		synctest.Test(t, func(t *testing.T) {
			c := setUp(t)
			for _, e := range edits {
				results[i] = append(results[i], way(e, c))
			}
		})
	}

	for i, e := range edits {
		route, file := results[0][i], results[1][i]
		diff := cmp.Diff([]any{route.IsRefused, route.Questions, route.State}, []any{file.IsRefused, file.Questions, file.State})

		// The planner drops a command that changes nothing, and so has no warning about it.
		hasChanged := i == 0 || route.State != results[0][i-1].State
		for _, text := range route.warnings {
			if hasChanged && !slices.Contains(file.warnings, text) {
				diff += "only the route warns: " + text
			}
		}

		switch reason, isStated := statedDifferences[e.title]; {
		case diff != "" && !isStated:
			t.Errorf("%s (-route +file):\n%.1500s\nroute: %.400s\nfile: %.400s", e.title, diff, route.said, file.said)
		case diff == "" && isStated:
			t.Errorf("%s: both ways agree, although %s", e.title, reason)
		}
	}
}

// everyObject returns the edits that add the objects of testdata/cluster.yaml, each after those that it refers to.
func everyObject(t *testing.T) (adds []objectEdit) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		s := newAccessCluster(t)
		secrets := s.applyEverything()
		secrets["user/ada"] = "a long password" // A route takes no hash.
		_, objects := exportedObjects(s.Cluster)

		for _, section := range clusterfile.Sections() {
			for _, name := range slices.Backward(slices.Sorted(maps.Keys(objects[section]))) {
				body, isObject := objects[section][name].(map[string]any)
				if !isObject {
					body = map[string]any{"value": objects[section][name]}
				}
				for field, value := range body {
					if ref, isSecret := strings.CutPrefix(fmt.Sprint(value), "${secret:"); isSecret {
						body[field] = secrets[strings.TrimSuffix(ref, "}")]
					}
				}
				if section != "nodes" || name == "n1" {
					adds = append(adds, objectEdit{title: section + "/" + name + " is added", section: section, name: name, body: body})
				}
			}
		}
	})
	return adds
}

// changesOf returns edits that omit a field of an object, give it another value, and give it a bad one. Each is undone by the next.
func changesOf(add objectEdit, field string) (out []objectEdit) {
	var others []any
	switch value := add.body[field].(type) {
	case string:
		others = []any{value + "0", "a,\nb"}
	case bool:
		others = []any{!value}
	case int:
		others = []any{value + 1, -1}
	case []any:
		others = []any{append(slices.Clone(value), "other"), []any{"a,\nb"}}
	case map[string]any:
		others = []any{map[string]any{"a,\nb": "c"}}
	}

	undo := add
	undo.body = maps.Clone(add.body)
	if field != "password" { // Hashing it takes a fifth of a second.
		delete(undo.body, "password")
	}

	for _, value := range append(others, nil) {
		changed := undo
		changed.body = maps.Clone(undo.body)
		changed.body[field] = value
		changed.title = fmt.Sprintf("%s/%s gets %s %s", add.section, add.name, field, jsonOf(value))
		if value == nil {
			delete(changed.body, field)
			changed.title = fmt.Sprintf("%s/%s omits %s", add.section, add.name, field)
		}

		undo.title = "after " + changed.title + ", that is undone"
		if len(changed.body) > 0 || field != "value" {
			out = append(out, changed, undo)
		}
	}
	return out
}

func TestRouteAndFileHaveTheSameRulesForEveryKindAndField(t *testing.T) {
	testtier.Cluster(t, "makes hundreds of changes")
	t.Parallel()
	adds := everyObject(t)

	edits := slices.Clone(adds)
	tried := map[string]bool{}
	for _, add := range adds {
		for _, field := range slices.Sorted(maps.Keys(add.body)) {
			if !tried[add.section+"."+field] || add.section == "settings" {
				edits = append(edits, changesOf(add, field)...)
			}
			tried[add.section+"."+field] = true
		}
	}
	for _, e := range slices.Backward(adds) {
		edits = append(edits, objectEdit{title: e.section + "/" + e.name + " is removed", section: e.section, name: e.name})
	}

	// What only one way removes must not be in the states that later edits compare.
	lastingDifference := func(e objectEdit) int { return min(len(statedDifferences[e.title]), 1) }
	slices.SortStableFunc(edits[len(edits)-len(adds):], func(a, b objectEdit) int { return lastingDifference(a) - lastingDifference(b) })

	// TestExportedClusterFileRecreatesTheConfiguration checks the same for the fields of the stored rows.
	for _, section := range clusterfile.Sections() {
		route, isKnown := routeBodies[section]
		if !isKnown {
			t.Fatalf("routeBodies lacks the section %s", section)
		}
		for _, f := range reflect.VisibleFields(reflect.TypeOf(route.body)) {
			field, _, _ := strings.Cut(f.Tag.Get("json"), ",")
			if !f.Anonymous && !tried[section+"."+field] && !slices.Contains(route.routeOnly, field) {
				t.Errorf("no case has the field %s of %s: add it to testdata/cluster.yaml", field, section)
			}
		}
	}

	// An engine that does not respond is a stated difference of its own.
	for i := range edits {
		if edits[i].section == "applications" {
			edits[i].query = "?accept=engine_unreachable"
		}
	}
	compareWays(t, func(t *testing.T) *Cluster { return New(t, 1) }, edits)
}

// editOf converts the request of a safeguardCase. It reports false if no file can say the same.
func editOf(t *testing.T, title, line string) (e objectEdit, _ bool) {
	t.Helper()
	parts := append(strings.SplitN(line, " ", 3), "")
	path, query, hasQuery := strings.Cut(parts[1], "?")
	names := strings.Split(path, "/")
	if len(names) != 4 || !slices.Contains(clusterfile.Sections(), names[2]) || parts[0] == "DELETE" && hasQuery {
		return e, false
	}

	e = objectEdit{title: title, section: names[2], name: names[3], query: "?" + query}
	if parts[0] != "DELETE" {
		testkit.OK(t, json.Unmarshal([]byte(parts[2]), &e.body))
	}
	return e, !slices.ContainsFunc(routeBodies[e.section].routeOnly, func(field string) bool { return e.body[field] != nil })
}

func TestRouteAndFileHaveTheSameRulesForEverySafeguard(t *testing.T) {
	testtier.Cluster(t, "starts two clusters for each case")
	for name, tt := range allSafeguards() {
		e, isInFile := editOf(t, name, tt.request)
		if !isInFile {
			continue
		}
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			compareWays(t, func(t *testing.T) *Cluster { return safeguardSite(t, tt.given...) }, []objectEdit{e})
		})
	}
}

func applyText(c *Cluster, in api.ClusterApply, text string, options ...api.Option) (api.ClusterPlan, error) {
	in.File = []byte(text)
	return c.Node(1).API().ApplyCluster(c.T.Context(), in, options...)
}

func TestFileIsRefusedWithTheLineToAddUnlessItIsARestore(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		given             []string
		file, next, fixed string
	}{
		"HTTPS": {
			givenSignIn, "applications:\n docs: {hosts: docs.wiki.internal, engines: docs%s}", `"door.https: true"`, ", settings: {door.https: true}",
		},
		"no HTTPS": {
			givenSignIn, "applications:\n docs: {hosts: docs.wiki.internal, engines: docs%s}", `"door.https: false"`, ", settings: {door.https: false}",
		},
		"replication": {givenAppData, "libraries:\n app-data: {quota: 10GiB%s}", `"mode: folder"`, ", mode: folder, one_writer: ['*']"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				c := safeguardSite(t, tt.given...)
				file := fmt.Sprintf(tt.file, "")
				_, err := applyText(c, api.ClusterApply{}, file)
				p, isProblem := errors.AsType[*api.Problem](err)
				if !isProblem || !strings.HasPrefix(p.Detail, "line 2: ") || !strings.Contains(p.Next, tt.next) {
					t.Errorf("the file gives %#v, want a refusal of line 2 that names %s", err, tt.next)
				}

				plan, err := applyText(c, api.ClusterApply{KeepSecrets: true, DryRun: true}, file)
				if err != nil || len(plan.Warnings) == 0 {
					t.Errorf("a restore gives %v and the warnings %q, want only a warning", err, plan.Warnings)
				}

				_, err = applyText(c, api.ClusterApply{}, fmt.Sprintf(tt.file, tt.fixed))
				testkit.OK(t, err)
				export, _ := exportedObjects(c)
				if plan, err := applyText(c, api.ClusterApply{Prune: true}, export); err != nil || len(plan.Changes)+len(plan.Kept) > 0 {
					t.Errorf("the export gives %+v, %v, want no difference", plan, err)
				}
			})
		})
	}
}

func TestFileNamesWhatItOmitsAndTheClusterKeeps(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := safeguardSite(t, slices.Concat(givenSignIn, givenAppData, []string{
			`PUT /v1/rules/pay {"resource": "wiki:pay", "condition": "true"}`, `PUT /v1/settings/log.level {"value": "warn"}`,
			`PUT /v1/settings/sign_in.access {"value": "granted"}`,
		})...)
		const file = "users: {}\nlibraries: {}\nnodes: {}\nsettings: {sign_in.provider: local, sign_in.url: 'https://wiki.internal', user.source: sign-in}"

		plan, err := applyText(c, api.ClusterApply{}, file)
		testkit.OK(t, err)
		if got, want := fmt.Sprint(plan.Kept), "[{libraries apps} {settings log.level} {users ada}]"; got != want || len(plan.Changes) > 0 {
			t.Errorf("the plan keeps %s and changes %v, want %s and no change", got, plan.Changes, want)
		}

		plan, err = applyText(c, api.ClusterApply{Prune: true, DryRun: true}, file)
		testkit.OK(t, err)
		if got, want := fmt.Sprint(plan.Kept), "[{libraries apps}]"; got != want {
			t.Errorf("with pruning, the plan keeps %s, want %s", got, want)
		}
	})
}

func TestStoredPathWithSlashStaysAndIsReportedWhilePagesBelowAreOpen(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := safeguardSite(t, append(slices.Clip(givenSignIn), grantTo("all", "wiki", wholeApplication, "signed-in"))...)
		const file = `grants: {hr: {application: wiki, path: /hr/, reach: path, to: ["group:%s"]}}`
		_, err := applyText(c, api.ClusterApply{}, fmt.Sprintf(file, "hr"), api.WithQuestions())
		if err == nil || len(api.CautionsOf(err)) > 0 || !strings.Contains(err.Error(), "ends in a slash") {
			t.Errorf("a file with a new grant gives %v, want a refusal", err)
		}

		_, err = applyText(c, api.ClusterApply{KeepSecrets: true}, fmt.Sprintf(file, "hr"), api.WithQuestions())
		testkit.OK(t, err)
		_, err = applyText(c, api.ClusterApply{}, fmt.Sprintf(file, "pay"), api.WithQuestions())
		testkit.OK(t, err)

		for _, step := range []struct {
			request    string
			isReported bool
		}{
			{grantTo("hr", "wiki", `"path": "/hr/"`, "group:hr"), true},
			{grantTo("below", "wiki", `"path": "/hr/*"`, "group:hr"), false},
			{"DELETE /v1/grants/below", true},
			{"DELETE /v1/grants/all", false},
		} {
			if a := sendLine(c, step.request, api.HeaderAsk, "true", api.HeaderWiden, api.WidenAllow); a.Code != "" {
				t.Fatalf("%s: %+v", step.request, a)
			}
			time.Sleep(5 * time.Second)
			got := fmt.Sprint(warningTexts(c, api.WarnGrantsNoEffect))
			if strings.Contains(got, "leaves the pages below /hr/ open") != step.isReported {
				t.Errorf("after %s, the warnings are %s, want one: %t", step.request, got, step.isReported)
			}
		}
	})
}

func TestRefusalListsAllOpenCautionsAtOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n := safeguardSite(t).Node(1)
		spec := api.ApplicationSpec{
			Hosts: []string{"docs.internal"}, EngineURLs: []string{loopbackServer}, Settings: map[string]string{"door.https": "true"},
		}

		// Each round accepts one more kind, and the problem's code moves on to the next.
		kinds := api.Consent{api.CodeEngineUnreachable, api.CodeWidensAccess, api.CodeNeedsConsent}
		for i := range len(kinds) + 1 {
			_, err := n.API().PutApplication(api.WithConsent(t.Context(), kinds[:i]), "docs", spec)
			var open api.Consent
			for _, caution := range api.CautionsOf(err) {
				open = append(open, caution.Kind)
			}

			slices.Sort(open)
			if !slices.Equal(open, slices.Sorted(slices.Values(kinds[i:]))) || i < len(kinds) && problemCode(err) != string(kinds[i]) {
				t.Errorf("with consent to %v: %v with the kinds %v, want %v", kinds[:i], err, open, kinds[i:])
			}
		}
		if n.Agent.View().Application("docs") == nil {
			t.Error("the application is not stored, although the caller has accepted everything")
		}
	})
}
