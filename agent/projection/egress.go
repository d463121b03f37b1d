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

// guardedClient returns an HTTP client that contacts only the configured addresses. It follows no redirects, and the egress guard
// checks every connection.
func guardedClient(g *egress.Guard) *http.Client {
	return &http.Client{
		Transport:     guardedTransport(g),
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
}

// guardedTransport returns a transport that dials through the egress guard and does not reuse connections. If egress.proxy is not
// set, it uses the proxy from the agent's environment, for compatibility with earlier releases.
func guardedTransport(g *egress.Guard) *http.Transport {
	return g.Transport(http.ProxyFromEnvironment)
}

// checkProxySetting validates the syntax of the egress proxy settings. It ignores other keys.
func checkProxySetting(key, value string) (err error) {
	switch key {
	case egress.ProxySetting:
		_, err = egress.ParseProxy(value)
	case egress.BypassSetting:
		_, err = egress.ParseBypass(strings.FieldsFunc(value, func(r rune) bool { return r == ',' }))
	}
	return err
}

// proxyIn reads the egress proxy settings and decrypts the password.
func (p *Projection) proxyIn(v fsm.View) egress.Proxy {
	u, err := egress.ParseProxy(fsm.EgressProxy.In(v))
	if u == nil {
		return egress.Proxy{Err: err}
	}
	bypass, err := egress.ParseBypass(fsm.EgressProxyBypass.In(v))
	if u.User != nil && fsm.EgressProxyPassword.In(v) != "" {
		password, sealed := p.vault.Secret(v, fsm.SettingSecret(egress.PasswordSetting))
		if sealed != nil {
			err = fmt.Errorf("open %s: %w", egress.PasswordSetting, sealed)
			p.inputs.applied = false // try again at the next change of the state
		}
		u.User = url.UserPassword(u.User.Username(), string(password))
	}
	return egress.Proxy{URL: u, Bypass: bypass, Err: err}
}

// applyEgress updates the egress guard's proxy and allowed networks, which apply from the next connection. An engine at a forbidden
// address does not stop the agent from starting, because the setting that could allow it is stored in the cluster. Instead, the
// engine is unhealthy and the node's status explains why.
func (p *Projection) applyEgress(v fsm.View) {
	networks := append([]netip.Prefix{}, fsm.EgressAllowNetworks.In(v)...) // never nil, because nil means "not read yet" below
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
		about := noticeForbidden(e)
		if err := p.egress.Check(e.Config().URL.Hostname()); err != nil {
			p.Log.Warn().Err(err).Str(logs.Engine, e.Name()).Msg("an engine's address is forbidden for outgoing connections")
			p.Notices.Keep(about, "engine "+e.Name()+" cannot be used: "+err.Error(), p.Now())
			continue
		}
		p.Notices.Clear(about)
	}
}
