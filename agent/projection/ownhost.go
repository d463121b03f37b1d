package projection

import (
	"fmt"
	"net/url"
	"strings"

	"github.com/ushercluster/usher/fsm"
)

// documentHosts returns door.ApplicationSettings.DocumentHosts.
func documentHosts(a *fsm.Application) (out map[string]string) {
	for _, p := range a.DocumentHosts() {
		if out == nil {
			out = map[string]string{}
		}
		out[p.Key] = "/" + p.Value
	}
	return out
}

func checkDocumentHostsSetting(key, value string) error {
	if key != string(fsm.DoorDocumentHosts) {
		return nil
	}
	seen := map[string]bool{}
	for _, p := range (&fsm.Application{Settings: []fsm.Pair{{Key: key, Value: value}}}).DocumentHosts() {
		name, _ := url.PathUnescape(p.Value) // An error gives an empty name.
		switch {
		case !fsm.ValidHost(p.Key) || p.Key[0] == '*' || name == "" || name[0] == '.' || strings.ContainsAny(name, `/\;%`) ||
			url.PathEscape(name) != p.Value:
			return fmt.Errorf("%.80q is not HOST=DOCUMENT, such as sales.example=sales; percent-encode the document's name", p.Key+"="+p.Value)
		case seen[p.Key] || seen["/"+name]:
			return fmt.Errorf("the host %s or the document %.64q is listed twice", p.Key, name)
		}
		seen[p.Key], seen["/"+name] = true, true
	}
	return nil
}
