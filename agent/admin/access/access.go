// Package access serves the routes that control who has access: tokens, users, identity providers, grants and the access log.
package access

import (
	"context"
	"io"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/admin/fanout"
	"github.com/ushercluster/usher/agent/admin/overview"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	record "github.com/ushercluster/usher/agent/auth/audit"
	"github.com/ushercluster/usher/agent/library/logarchive"
	"github.com/ushercluster/usher/fsm"
)

// Deps holds the dependencies of this package. All but LockedFor and Locks are required.
// admin.Config describes those that the agent provides.
type Deps struct {
	Overview         *overview.Service
	Rand             io.Reader
	Seal             func(name string, plain []byte) (keyID uint64, sealed []byte, err error)
	Open             func(name string) ([]byte, error)
	ValidateProvider func(*fsm.Provider) error
	TryProvider      func(ctx context.Context, v fsm.View, name string) (callback string, err error)
	TryDirectory     func(ctx context.Context, v fsm.View, provider, user, password string, report func(format string, args ...any)) error
	NewProviderKey   func() ([]byte, error)
	ProviderMetadata func(ctx context.Context, name string) (api.ProviderMetadata, error)
	HashPassword     func(ctx context.Context, password string) (string, error)
	HostProblems     func(fsm.View, *fsm.Application) []api.Advice
	Accesses         func(record.Query) (record.Found, error)
	LockedFor        func(ctx context.Context, provider, subject string) time.Duration
	Locks            func(ctx context.Context, provider string, subjects []string) []time.Duration
	SessionsOf       func(c *rest.Call, v fsm.View, user string) api.List[api.Session]
	TLSPort          int
	Files            logarchive.Opener
}

type handlers struct {
	Deps
	accesses fanout.Cache[api.Access]
}

// Routes returns the routes of this package.
func Routes(d Deps) []rest.Route {
	h := &handlers{Deps: d}
	return slices.Concat(h.providerRoutes(), h.userRoutes(), h.userTokenRoutes(), h.grantRoutes(), h.tokenRoutes(), h.accessLogRoutes())
}
