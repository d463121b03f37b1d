package qliksense

import (
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"

	"github.com/ushercluster/usher/cmd/usher/internal/migrate/tasklist"
)

// Export holds the data from a site's export files.
type Export struct {
	proxies     []record
	rules       []record
	tasks       []record
	events      []record // the triggers of the tasks
	served      []record // the virtual proxies that are linked to a proxy service
	hosts       map[string]string
	central     string // the name of the central node, if known
	hasServices bool   // a readable list of proxy services was added
	left        []Left
}

// Left is an item that needs manual work or review.
type Left tasklist.Left

// Add parses a file and adds its contents to the export. After an error the export is unchanged.
func (e *Export) Add(file []byte) error {
	all, err := recordsOf(file)
	if err != nil {
		return err
	}
	now := *e
	now.hosts = map[string]string{}
	maps.Copy(now.hosts, e.hosts)
	now.proxies, now.rules, now.served, now.left = slices.Clip(e.proxies), slices.Clip(e.rules), slices.Clip(e.served), slices.Clip(e.left)
	now.tasks, now.events = slices.Clip(e.tasks), slices.Clip(e.events)
	known := len(all) == 0
	for _, r := range all {
		switch {
		case r.has("resourcefilter"):
			now.rules = append(now.rules, r)
		case r.has("tasksessiontimeout"):
			now.tasks = append(now.tasks, r)
		case r.has("incrementdescription"), r.has("compositerules"):
			now.events = append(now.events, r)
		case r.has("sessioncookieheadername"), r.has("prefix", "authenticationmethod"):
			now.proxies = append(now.proxies, r)
			now.nodes(r, "loadbalancingservernodes")
		case r.has("servernodeconfiguration", "settings"):
			now.hasServices = true
			now.nodes(r, "servernodeconfiguration")
			now.service(r)
		case r.has("hostname", "name"): // an entry of /qrs/servernodeconfiguration
			now.hosts[strings.ToLower(r.text("name"))] = r.text("hostname")
			if r.isTrue("iscentral") {
				now.central = r.text("name")
			}
		default:
			continue
		}
		known = true
	}
	if !known {
		return errors.New("the file contains no virtual proxies, rules, proxies, tasks or triggers; export the lists that end in /full")
	}
	*e = now
	return nil
}

// nodes records the host name of each node listed in a field of r.
func (e *Export) nodes(r record, field string) {
	all, _ := r.records(field) // an error is reported later, where the nodes are needed
	for _, n := range all {
		if name, host := n.text("name"), n.text("hostname"); name != "" && host != "" {
			e.hosts[strings.ToLower(name)] = host
		}
	}
}

// service records the virtual proxies that are linked to a proxy service. The service's entry includes their full definitions.
func (e *Export) service(r record) {
	name := "proxy " + clip(r.text("name"))
	settings, err := r.records("settings")
	if err != nil || len(settings) != 1 {
		e.left = append(e.left, Left{name, "settings", "usher cannot read them: " + errCutOff.Error()})
		e.hasServices = false
		return
	}
	all, err := settings[0].records("virtualproxies")
	if err != nil {
		e.left = append(e.left, Left{name, "virtual proxies", "usher cannot read them: " + errCutOff.Error()})
		e.hasServices = false
	}
	for _, v := range all {
		e.served = append(e.served, v)
		e.nodes(v, "loadbalancingservernodes")
	}
	if port := settings[0].text("listenport"); port != "" && port != "443" {
		e.left = append(e.left, Left{
			name, "port " + clip(port), "users connect to your doors' port, which you set with usher agent --door HOST:PORT",
		})
	}
}

// virtualProxies merges e.proxies and e.served without duplicates. The default virtual proxy comes first.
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

// isServed reports whether a virtual proxy is linked to a proxy service. Without a list of services, it assumes so.
func (e *Export) isServed(v record) bool {
	return !e.hasServices || slices.ContainsFunc(e.served, func(s record) bool {
		return strings.EqualFold(s.text("prefix"), v.text("prefix"))
	})
}

// Node is a member of usher's cluster.
type Node struct {
	Name      string
	Addresses []string // host:port or host; empty strings are ignored
}

// matchNode returns the usher node that corresponds to a Qlik Sense node. It matches by name, then by host, and finally by either
// one without its domain.
func (e *Export) matchNode(name string, all []Node) (string, error) {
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
		return "", fmt.Errorf("no usher node matches %s (%s): join that machine, then run this import again", clip(name), clip(host))
	}
	return "", fmt.Errorf("no usher node matches %s: join that machine under this name, or add the export of /qrs/proxyservice/full, "+
		"which has its host name", clip(name))
}

func hostOf(address string) string {
	if host, _, err := net.SplitHostPort(address); err == nil {
		return host
	}
	return address
}
