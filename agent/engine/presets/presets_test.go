package presets

import (
	"maps"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

// The test moves an application with each preset through several path prefixes. The preset's paths must get the prefix each time, even
// those that happen to begin with the same segment, such as /lab.
func TestPresetPathsFollowTheApplicationsPrefix(t *testing.T) {
	v := fsm.New(fsm.Options{}).View()
	for name, preset := range All() {
		delete(preset, "door.strip_prefix") // with it, paths do not depend on the prefix
		spec := api.ApplicationSpec{Hosts: []string{"a"}, Settings: preset}
		for _, prefix := range []string{"/wiki", "/lab", "/api", "/d", "/superset", "/health", ""} {
			before := spec
			spec.Hosts, spec.Settings = []string{strings.TrimSuffix("a"+prefix+"/", "a/")}, maps.Clone(spec.Settings)
			Move(before, &spec, "")
			a := &fsm.Application{Hosts: spec.Hosts, Settings: []fsm.Pair{
				{Key: settingPatterns, Value: spec.Settings[settingPatterns]}, {Key: settingProbe, Value: spec.Settings[settingProbe]},
			}}
			got := strings.Join(append(v.DocumentPatterns(a), v.HealthProbe(a)), ",")
			paths := "," + strings.TrimPrefix(preset[settingPatterns]+","+preset[settingProbe], ",")
			want := strings.ReplaceAll(paths, ",/", ","+prefix+"/")[1:]
			if got != want {
				t.Errorf("the paths of preset %s at %s are %s, want %s", name, prefix, got, want)
			}
		}
	}
}

func TestPresetsIncludeTheirProductsKnownPaths(t *testing.T) {
	for name, wants := range map[string][]string{
		"grafana":  {"/d-solo/{document}", "/render/d-solo/{document}", "/api/dashboards/uid/{document}"},
		"jupyter":  {"/lab/tree/{document}..."},
		"qlikview": {"/QvAjaxZfc/QvsStatus.aspx 200", "?view={document}"}, "shiny": {"/usher-health"},
	} {
		p := All()[name]
		for _, want := range wants {
			if !strings.Contains(","+p[settingPatterns]+","+p[settingProbe]+",", ","+want+",") {
				t.Errorf("preset %s has the patterns %q and the probe %q, want %s among them",
					name, p[settingPatterns], p[settingProbe], want)
			}
		}
	}
}
