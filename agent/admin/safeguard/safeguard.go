// Package safeguard decides which changes need a question or a warning that the API does not give.
//
// The command, the console and the cluster file all call these pure functions, so that a safeguard holds on every way to the same
// change. Each caller chooses its own words. cmd/usher/safeguards_test.go lists every safeguard with its three ways.
package safeguard

import (
	"cmp"

	"github.com/ushercluster/usher/fsm"
)

// EndsHTTPSOfSignIn reports whether a change of an application's own settings turns HTTPS off although its users sign in, which
// requires HTTPS. source is the cluster's user.source.
func EndsHTTPSOfSignIn(before, after map[string]string, source string) bool {
	const https = string(fsm.DoorHTTPS)
	ends := before[https] == "true" && after[https] != "true"
	return ends && cmp.Or(after[string(fsm.UserSource)], source) == fsm.SourceSignIn
}
