package presets

import (
	"strings"

	"github.com/ushercluster/usher/fsm"
)

// Kind is what an application serves, as far as usher treats that differently.
type Kind int

// The kinds of applications.
const (
	Other      Kind = iota
	Apps            // usher's own engine for apps
	Pages           // Shiny or Streamlit
	ByDocument      // has another probe, but places its users by document, as apps that were set up without the preset do
)

// The paths of the health probes by which KindOf recognizes a product.
const (
	appsProbe      = "/.well-known/usher/health"
	shinyProbe     = "/usher-health"
	streamlitProbe = "/_stcore/health"
)

// KindOf returns the kind of the application whose settings v has; see fsm.View.For. An application does not record its preset, so it is
// recognized by the path of its health probe, which may have a prefix.
func KindOf(v fsm.View) Kind {
	return kindOf(fsm.EngineHealthProbe.In(v), fsm.SessionScope.In(v), fsm.PlacementStrategy.In(v))
}

func kindOf(probe, scope, strategy string) Kind {
	for word := range strings.FieldsSeq(probe) {
		switch path, _, _ := strings.Cut(word, "?"); {
		case strings.HasSuffix(path, appsProbe):
			return Apps
		case strings.HasSuffix(path, shinyProbe), strings.HasSuffix(path, streamlitProbe):
			return Pages
		}
	}
	if scope == "document" || strategy == "loaded-document" {
		return ByDocument
	}
	return Other
}

// WorkEndsWithTab reports whether such an application discards a user's work when the page's WebSocket closes.
func (k Kind) WorkEndsWithTab() bool { return k == Apps || k == Pages }

// MayHaveAppData reports whether the documents of such an application may be apps with data. In doubt they may, because an app that is
// served away from its home would lose what it saves.
func (k Kind) MayHaveAppData() bool { return k == Apps || k == ByDocument }
