package projection

import (
	"fmt"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/base/egress"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/fsm"
)

// guardedClient asks at addresses that people configure, and nowhere else: it follows no
// redirect, and every connection goes through the guard.
func guardedClient(g *egress.Guard) *http.Client {
	return &http.Client{
		Transport:     guardedTransport(g),
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
}

// guardedTransport makes every connection through the guard, and keeps none. Without egress.proxy it uses the proxy of the
// agent's environment, as earlier releases did.
func guardedTransport(g *egress.Guard) *http.Transport {
	return g.Transport(http.ProxyFromEnvironment)
}

// checkProxySetting checks the form of the proxy's settings; others are fine.
func checkProxySetting(key, value string) (err error) {
	switch key {
	case egress.ProxySetting:
		_, err = egress.ParseProxy(value)
	case egress.BypassSetting:
		_, err = egress.ParseBypass(strings.FieldsFunc(value, func(r rune) bool { return r == ',' }))
	}
	return err
}

// proxyIn reads the proxy's settings, and opens its password.
func (p *Projection) proxyIn(v fsm.View) egress.Proxy {
	u, err := egress.ParseProxy(v.Text(egress.ProxySetting))
	if u == nil {
		return egress.Proxy{Err: err}
	}
	bypass, err := egress.ParseBypass(v.List(egress.BypassSetting))
	if u.User != nil && v.Text(egress.PasswordSetting) != "" {
		password, sealed := p.vault.Secret(v, fsm.SettingSecret(egress.PasswordSetting))
		if sealed != nil {
			err = fmt.Errorf("open %s: %w", egress.PasswordSetting, sealed)
			p.inputs.applied = false // try again at the next change of the state
		}
		u.User = url.UserPassword(u.User.Username(), string(password))
	}
	return egress.Proxy{URL: u, Bypass: bypass, Err: err}
}

// applyEgress makes the exceptions of the guard felt, at the next connection. An engine at an
// address that is forbidden does not keep the agent from starting, because the setting that
// may allow it is the cluster's: the engine is unhealthy, and the node's status says why.
func (p *Projection) applyEgress(v fsm.View) {
	networks := append([]netip.Prefix{}, v.Networks(egress.Setting)...) // never nil: see below
	if p.egress.UseProxy(p.proxyIn(v)) {
		p.userKeys.Reload()
	}
	if p.inputs.egress != nil && slices.Equal(networks, p.inputs.egress) {
		return
	}
	p.inputs.egress = networks
	p.egress.Allow(networks)
	p.userKeys.Reload()
	p.services.CloseIdleConnections()
	for _, e := range p.engines {
		about := "engine " + e.Name() + " forbidden"
		if err := p.egress.Check(e.Config().URL.Hostname()); err != nil {
			p.Log.Warn().Err(err).Str(logs.Engine, e.Name()).Msg("an engine is at an address that is not dialled")
			p.Notices.Keep(about, "engine "+e.Name()+" cannot be used: "+err.Error(), p.Now())
			continue
		}
		p.Notices.Clear(about)
	}
}
