package fsm

import (
	"strings"

	"github.com/ushercluster/usher/fsm/unicode15"
)

// ApplicationKind is what an application serves, as far as usher treats that differently.
// ReportNode depends on ServesApps, so a change of how that is recognized needs a feature level.
type ApplicationKind int

// The kinds of applications.
const (
	ServesOther     ApplicationKind = iota
	ServesApps                      // usher's own engine for apps
	ServesPages                     // Shiny or Streamlit
	ServesDocuments                 // has another probe, but places its users by document, as apps that were set up without the preset do
)

// The paths of the health probes by which ApplicationKind recognizes a product.
const (
	AppsProbe      = "/.well-known/usher/health"
	ShinyProbe     = "/usher-health"
	StreamlitProbe = "/_stcore/health"
)

// ApplicationKind returns the kind of the application whose settings v has; see View.For. An application does not record
// its preset, so it is recognized by the path of its health probe, which may have a prefix.
func (v View) ApplicationKind() ApplicationKind {
	return applicationKind(EngineHealthProbe.In(v), SessionScope.In(v), PlacementStrategy.In(v))
}

func applicationKind(probe, scope, strategy string) ApplicationKind {
	for _, word := range unicode15.Fields(probe) {
		switch path, _, _ := strings.Cut(word, "?"); {
		case strings.HasSuffix(path, AppsProbe):
			return ServesApps
		case strings.HasSuffix(path, ShinyProbe), strings.HasSuffix(path, StreamlitProbe):
			return ServesPages
		}
	}
	if scope == "document" || strategy == "loaded-document" {
		return ServesDocuments
	}
	return ServesOther
}

// WorkEndsWithTab reports whether such an application discards a user's work when the page's WebSocket closes.
func (k ApplicationKind) WorkEndsWithTab() bool { return k == ServesApps || k == ServesPages }

// MayHaveAppData reports whether the documents of such an application may be apps with data. In doubt they may, because an app that is
// served away from its home would lose what it saves.
func (k ApplicationKind) MayHaveAppData() bool { return k == ServesApps || k == ServesDocuments }
