package agent

import (
	"cmp"
	"context"
	"crypto/x509"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/door/balancer"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/engine/qlik"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/fsm"
)

// qlikDrivers returns an engine's drivers for Qlik's products. They do nothing until engine.driver selects one.
func qlikDrivers(q config.Qlik, e engine.Config, roots *x509.CertPool, o engineOptions) map[string]engine.ProductDriver {
	host := e.URL.Hostname()
	return map[string]engine.ProductDriver{
		engine.DriverQlikSense: &qlik.Sense{Dial: o.dial, Host: host, ServerName: cmp.Or(q.ServerName, host), Certificates: q.Certificates},
		engine.DriverQlikView: &qlik.View{
			Dial: o.dial, Roots: roots, URL: q.Management, User: q.User, PasswordFile: q.PasswordFile, EDXPasswordFile: q.EDXPasswordFile,
		},
	}
}

// runQlikHook serves Qlik Sense's load-balancing hook in g, if it is configured.
func (a *Agent) runQlikHook(g *group, r *running) {
	if a.listeners.qlikHook == nil {
		return
	}
	hook := qlik.Hook{
		Nodes: func() []*fsm.Node { return a.node.View().Nodes() },
		Rank: func(ctx context.Context, q qlik.Query) (qlik.Ranking, error) {
			ranking, err := r.door.Rank(ctx, q.Application, balancer.FilterRequest{Document: q.App, User: q.User}, q.Nodes)
			return qlik.Ranking(ranking), err
		},
		Log: logs.For(a.node.Log, "qlik hook"),
	}
	g.Go("Qlik Sense hook", func(ctx context.Context) error { return hook.Serve(ctx, a.listeners.qlikHook) })
}
