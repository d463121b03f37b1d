// Package presets holds the recommended application settings for known products.
package presets

import (
	"maps"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

const (
	settingPatterns = "door.document_patterns"
	settingProbe    = "engine.health_probe"
	settingCores    = "engine.cores"
	settingDriver   = "engine.driver"
	settingAffinity = "session.affinity"
	settingHold     = "session.hold"

	sensePattern = "/sense/app/{document}"
)

// All returns the recommended settings for each supported product, keyed by product name. The health check path and
// the URL patterns that identify a document come from the product's documentation. Every preset sets the session scope and affinity,
// and disables the WebSocket idle timeout, regardless of the cluster's settings.
func All() map[string]map[string]string {
	preset := func(probe string, documents ...string) map[string]string {
		return map[string]string{
			settingProbe: probe, settingPatterns: strings.Join(documents, ","), "session.scope": "browser", "door.websocket_idle": "0s",
			settingAffinity: "0s", // most products keep a user's work only while the page is open, or in a shared database
		}
	}
	// Kernels run for days without a page, and are worth a longer wait for their node.
	withKernels := func(settings map[string]string) map[string]string {
		settings[settingAffinity], settings[settingHold] = "168h", "1m"
		return settings
	}
	// An interpreter uses only one core, which its cgroup does not reveal, so the preset states it.
	oneCore := func(settings map[string]string) map[string]string {
		settings[settingCores] = "1"
		return settings
	}
	qlik := func(driver string, settings map[string]string) map[string]string {
		settings[settingDriver], settings[settingAffinity] = driver, "30m"
		return settings
	}
	return map[string]map[string]string{
		// For usher engine --apps. The engine itself responds to the probe, so no app can fail it. It also converts Shiny's identity
		// header, which includes groups, for the other kinds of apps.
		"apps": {
			settingProbe: fsm.AppsProbe, settingPatterns: "/{document}", "door.strip_prefix": "true",
			"session.scope": "document", "placement.strategy": "loaded-document", "door.websocket_idle": "0s",
			"engine.identity": "shiny", "portal.enabled": "true", "portal.at_root": "true", "portal.document_address": "/{document}/",
			"portal.libraries": "", // the cluster's files are not apps
			settingAffinity:    "0s",
		},
		"grafana": preset("/api/health 200", "/d/{document}", "/d-solo/{document}", "/render/d/{document}", "/render/d-solo/{document}",
			"/api/dashboards/uid/{document}", "/apis/dashboard.grafana.app/*/namespaces/*/dashboards/{document}"),
		"jupyter": withKernels(preset("/api 200", "/notebooks/{document}...", "/lab/tree/{document}...",
			"/lab/workspaces/*/tree/{document}...", "/doc/tree/{document}...")),
		"qliksense": qlik("qliksense", preset("tcp", sensePattern, "/app/{document}", "?appid={document}")),
		// Links name the document in ?document, and all data requests in ?view.
		"qlikview": qlik("qlikview", preset("/QvAjaxZfc/QvsStatus.aspx 200", "?document={document}", "?view={document}")),
		// The probe requests an unknown path, because that 404 comes from the thread that serves users. Requesting the page would
		// run the application, and static files are served by another thread even while R is blocked.
		"shiny":     oneCore(preset(fsm.ShinyProbe)),
		"streamlit": oneCore(preset(fsm.StreamlitProbe + " 200")),
		"superset":  preset("/health 200", "/superset/dashboard/{document}"),
	}
}

// IsSense reports whether the values of engine.driver and door.document_patterns are those of Qlik Sense. Either is enough, because
// earlier presets had no driver, and operators may switch it off.
func IsSense(driver string, patterns ...string) bool {
	return driver == "qliksense" || slices.ContainsFunc(patterns, func(p string) bool { return strings.Contains(p, sensePattern) })
}

// Names returns the sorted names of the presets.
func Names() []string { return slices.Sorted(maps.Keys(All())) }

// presetValue returns a preset's value as an application must store it. The door adds the application's prefix to a path,
// unless the path already begins with it. So /lab/tree/{document} needs the prefix /lab/ written out.
func presetValue(value string, s api.ApplicationSpec) string {
	if strings.EqualFold(s.Settings["door.strip_prefix"], "true") {
		return value
	}
	var out []string
	for path := range strings.SplitSeq(value, ",") {
		n := len(out)
		for _, prefix := range fsm.PrefixesOf(s.Hosts) {
			first, _, _ := strings.Cut(path, " ") // in a probe, the expected status follows the path
			if _, begins := fsm.CutPrefix(first, prefix); begins && prefix != "" {
				out = append(out, prefix+path)
			}
		}
		if len(out) == n {
			out = append(out, path)
		}
	}
	return strings.Join(out, ",")
}

// Move adapts the settings that came from a preset to the application's current path prefix.
func Move(before api.ApplicationSpec, s *api.ApplicationSpec, chosen string) {
	for name, preset := range All() {
		for _, key := range []string{settingPatterns, settingProbe} {
			now := s.Settings[key]
			justChosen := name == chosen && now == preset[key]
			unedited := now == before.Settings[key] && now == presetValue(preset[key], before)
			if now != "" && (justChosen || unedited) {
				s.Settings[key] = presetValue(preset[key], *s)
			}
		}
	}
}
