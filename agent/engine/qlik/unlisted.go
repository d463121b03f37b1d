package qlik

import (
	"context"

	"github.com/ushercluster/usher/agent/engine"
)

// Unlisted replaces both drivers for an engine on another machine that the node's own configuration does not list. Such an engine never
// gets the node's credentials. That is a complete setup for balancing users, so only reloads fail.
type Unlisted struct{}

const unlistedAdvice = "list this engine and Qlik's credentials in the nodes' configuration (docs/reference/qlik.md#servers-without-an-agent)"

// Load implements engine.Driver.
func (Unlisted) Load(context.Context) (*engine.Report, error) {
	return nil, nil //nolint:nilnil // see engine.Driver
}

// CanReload implements engine.ProductDriver.
func (Unlisted) CanReload() bool { return false }

// Check implements engine.ProductDriver.
func (Unlisted) Check(context.Context) (string, error) {
	return "not used; for reloads, " + unlistedAdvice, nil
}

// Reload implements engine.Driver.
func (Unlisted) Reload(context.Context, engine.ReloadRequest) (engine.ReloadResult, *engine.ReloadError) {
	return engine.ReloadResult{}, &engine.ReloadError{Code: engine.CodeNotOffered, Message: "this node cannot reload; " + unlistedAdvice}
}
