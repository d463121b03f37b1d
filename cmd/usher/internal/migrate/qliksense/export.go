package qliksense

import (
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
)

// Export is what the files of a site hold.
type Export struct {
	proxies []record
	rules   []record
	served  []record // virtual proxies as proxies list them
	hosts   map[string]string
	asked   bool // there was a list of proxies
	left    []Left
}

// Left is something that a person has to look at.
type Left struct {
	Of      string `json:"of"` // what it belongs to, such as a virtual proxy
	What    string `json:"what"`
	Instead string `json:"instead"`
}

// Add reads a file. An error says why it cannot be used; the export is as before then.
func (e *Export) Add(file []byte) error {
	all, err := recordsOf(file)
	if err != nil {
		return err
	}
	now := *e
	now.hosts = map[string]string{}
	for name, host := range e.hosts {
		now.hosts[name] = host
	}
	now.proxies, now.rules, now.served, now.left = slices.Clip(e.proxies), slices.Clip(e.rules), slices.Clip(e.served), slices.Clip(e.left)
	known := len(all) == 0
	for _, r := range all {
		switch {
		case r.has("resourcefilter"):
			now.rules = append(now.rules, r)
		case r.has("sessioncookieheadername"), r.has("prefix", "authenticationmethod"):
			now.proxies = append(now.proxies, r)
			now.nodes(r, "loadbalancingservernodes")
		case r.has("servernodeconfiguration", "settings"):
			now.asked = true
			now.nodes(r, "servernodeconfiguration")
			now.service(r)
		case r.has("hostname", "name"): // of /qrs/servernodeconfiguration
			now.hosts[strings.ToLower(r.text("name"))] = r.text("hostname")
		default:
			continue
		}
		known = true
	}
	if !known {
		return errors.New("it has neither virtual proxies nor rules nor proxies: save /qrs/virtualproxyconfig/full, /qrs/systemrule/full and /qrs/proxyservice/full")
	}
	*e = now
	return nil
}

// nodes learns at which host each node is.
func (e *Export) nodes(r record, field string) {
	all, _ := r.records(field) // whoever needs them says what is wrong
	for _, n := range all {
		if name, host := n.text("name"), n.text("hostname"); name != "" && host != "" {
			e.hosts[strings.ToLower(name)] = host
		}
	}
}

// service notes which virtual proxies a proxy serves. They have all fields there, too.
func (e *Export) service(r record) {
	name := "proxy " + clip(r.text("name"))
	settings, err := r.records("settings")
	if err != nil || len(settings) != 1 {
		e.left = append(e.left, Left{name, "settings", "usher cannot read them: " + errCutOff.Error()})
		e.asked = false
		return
	}
	all, err := settings[0].records("virtualproxies")
	if err != nil {
		e.left = append(e.left, Left{name, "virtual proxies", "usher cannot read them: " + errCutOff.Error()})
		e.asked = false
	}
	for _, v := range all {
		e.served = append(e.served, v)
		e.nodes(v, "loadbalancingservernodes")
	}
	if port := settings[0].text("listenport"); port != "" && port != "443" {
		e.left = append(e.left, Left{name, "port " + clip(port), "users come to the port of your doors: usher agent --door HOST:PORT"})
	}
}

// virtualProxies are those of both lists, each once, the default one first.
func (e *Export) virtualProxies() []record {
	var out []record
	seen := map[string]bool{}
	for _, v := range slices.Concat(e.proxies, e.served) {
		key := strings.ToLower(v.text("prefix"))
		if !seen[key] && v.has("authenticationmethod") {
			seen[key] = true
			out = append(out, v)
		}
	}
	slices.SortStableFunc(out, func(a, b record) int {
		return strings.Compare(strings.ToLower(a.text("prefix")), strings.ToLower(b.text("prefix")))
	})
	return out
}

// isServed reports whether a proxy serves it, as far as that is known.
func (e *Export) isServed(v record) bool {
	return !e.asked || slices.ContainsFunc(e.served, func(s record) bool { return strings.EqualFold(s.text("prefix"), v.text("prefix")) })
}

// Node is a member of usher's cluster.
type Node struct {
	Name      string
	Addresses []string // host:port or host; empty ones do no harm
}

// nodeCalled finds usher's node for one of Qlik Sense: by name, then by host, and then by either without its domain.
func (e *Export) nodeCalled(name string, all []Node) (string, error) {
	host := e.hosts[strings.ToLower(name)]
	label := func(s string) string {
		if net.ParseIP(s) != nil {
			return s
		}
		first, _, _ := strings.Cut(s, ".")
		return first
	}
	is := []func(Node) bool{
		func(n Node) bool { return strings.EqualFold(n.Name, name) || strings.EqualFold(n.Name, host) },
		func(n Node) bool {
			return host != "" && slices.ContainsFunc(n.Addresses, func(a string) bool { return strings.EqualFold(hostOf(a), host) })
		},
		func(n Node) bool {
			return strings.EqualFold(label(n.Name), label(host)) || strings.EqualFold(label(n.Name), label(name))
		},
	}
	for _, same := range is {
		if i := slices.IndexFunc(all, same); i >= 0 {
			return all[i].Name, nil
		}
	}
	if host != "" {
		return "", fmt.Errorf("no node of usher is %s (%s): join it, then repeat this import", clip(name), clip(host))
	}
	return "", fmt.Errorf("no node of usher is %s: join it under that name, or add the file of /qrs/proxyservice/full, which says at which host it is", clip(name))
}

func hostOf(address string) string {
	if host, _, err := net.SplitHostPort(address); err == nil {
		return host
	}
	return address
}
