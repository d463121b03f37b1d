package fsm

import (
	"fmt"
	"slices"
	"strings"
)

// All nodes must agree on the definitions of settings. During a rolling upgrade, only some nodes know a new setting, range or
// default. Each feature level therefore has its own list, and commands use the list of the cluster's level.

// laterSpecs are the settings that a feature level added, or changed: such a line takes the place of the older
// one. A released level stays as it is.
var laterSpecs = map[uint32][]Spec{
	6: {
		{"document.ignore_case", TypeBool, "false", 0, 0, nil, "names of documents that differ in upper and lower case alone, or in \\ and /, are one document: for engines on Windows, such as QlikView"},
		{"door.identity_headers", TypeList, "*", 0, 2 * kib, nil, "headers that tell engines who the user is, and that door.trusted_networks may send beside user.header; *: all that they send, also what users wrote; from elsewhere engines get none"},
		{"door.websocket_origins", TypeList, "*", 0, 2 * kib, nil, "hosts whose pages may open WebSockets, beside the door's own: app.example.com, *.example.com; *: all"},
		{"door.keep_alive_timeout", TypeDuration, "75s", sec, hr, nil, "an idle connection of a user is closed after this long; one of a proxy in door.trusted_networks after 11m at the earliest, so that the proxy closes it first"},
		{"door.answer_idle_timeout", TypeDuration, "0s", 0, 168 * hr, nil, "an engine that pauses for this long within an answer ends the request; 0s: it may pause for as long as its user waits"},
	},
	8: {
		{"engine.health_probe", TypeText, "", 0, 512, nil, "how engines are probed, in place of engine.health in the configuration of their nodes: tcp, or [METHOD] PATH [STATUS] [host=HOST]; empty: as it says"},
		{"engine.identity", TypeEnum, "none", 0, 0, []string{"none", "grafana", "grafana-jwt", "headers", "qliksense", "qlikview", "shiny"}, "what tells engines who the user is: the header that a product reads, those in engine.identity_headers, or none of usher's; nobody else can send it then"},
		{"engine.identity_certificate", TypeInt, "1", 1, 1_000_000, nil, "with engine.identity qliksense: the number of the certificate that engines hold, and whose key signs"},
		{"engine.identity_domains", TypeList, "", 0, 2 * kib, nil, "what {domain} in engine.identity_name is for users of a domain: corp.example=CORP; others keep theirs"},
		{"engine.identity_headers", TypeList, "", 0, 512, nil, "with engine.identity headers: those that hold the user's name"},
		{"engine.identity_name", TypeText, "", 0, 256, nil, "what engines call a user, from {user}, as the door knows the name, or its parts {domain} and {name}; empty: {user}, and for qliksense {domain}\\{name}"},
	},
	9: {
		{"audit.access_keep", TypeDuration, "2160h", 0, 87600 * hr, nil, "how long nodes keep who signed in, opened documents or was refused; 0s: they keep nothing of it"},
		{"audit.access_size", TypeSize, "1073741824", 8 * 1024 * kib, tib, nil, "space for that on each node; a day gets an eighth of it, and the oldest days go first"},
		{"door.allow_networks", TypeNetworks, "", 0, 2 * kib, nil, "networks from which users may come; others get 403, also at the pages of sign-in; empty: all"},
		{"door.compress", TypeBool, "false", 0, 0, nil, "send browsers by gzip what engines send uncompressed: text, scripts and data from 1 KiB on; read about BREACH in the manual first"},
		{"door.engine_cookies", TypeEnum, "kept", 0, 0, []string{"kept", "secure", "lax", "strict", "none", "partitioned"}, "cookies of engines: as they set them, or over TLS with Secure, and the others with that SameSite; partitioned: none, and kept for each site whose pages frame this one"},
		{"door.hsts_subdomains", TypeBool, "false", 0, 0, nil, "with door.hsts: browsers come by TLS only to all names below the host, too"},
		{"door.http2", TypeBool, "true", 0, 0, nil, "browsers may speak HTTP/2 where the door speaks TLS; false: HTTP/1.1 alone"},
		{"door.methods", TypeList, "", 0, 256, nil, "methods that users may send to engines, such as GET,POST; with GET also HEAD; others get 405; empty: all"},
		{"door.public_port", TypeInt, "0", 0, 65535, nil, "port at which users find the door by TLS, where a port forwarding is before it: door.redirect sends them there; 0: 443, or that of the door"},
		{"door.rate_burst", TypeInt, "200", 1, 1_000_000, nil, "with door.rate_limit: requests that a user may send at once; a page can be dozens"},
		{"door.rate_limit", TypeInt, "0", 0, 10_000_000, nil, "requests a minute of one user, or of one address where no user is known, at each door; further ones get 429; 0: no limit"},
		{"door.rewrite_redirects", TypeBool, "false", 0, 0, nil, "redirects to an engine's own address, or from https to http, lead to the same path at the user's host; cookies for the engine's host are kept for that, too"},
		{"door.strip_prefix", TypeBool, "false", 0, 0, nil, "for applications at a path of a host: engines get addresses without it, and X-Forwarded-Prefix; redirects and cookies get it back"},
		{"portal.at_root", TypeBool, "false", 0, 0, nil, "with portal.enabled: / leads to the portal, too, and not to an engine"},
		{"portal.document_address", TypeText, "", 0, 512, nil, "where documents open, such as /QvAJAXZfc/opendoc.htm?document={document}; empty: where the first of door.document_patterns has them"},
		{"portal.enabled", TypeBool, "false", 0, 0, nil, "users find the documents that they may open at door.own_path, such as /usher/"},
		{"portal.libraries", TypeList, "", 0, 2 * kib, nil, "files of libraries that are documents, such as documents/*.csv,apps/*.qvw; a document's name is its path, without .csv"},
		{"sign_in.access", TypeEnum, "signed-in", 0, 0, []string{"signed-in", "open", AccessGranted}, "who may come to engines: with user.source sign-in all signed-in users, or open to everybody; granted: only those whom grants name, however they are known"},
		{"sign_in.consoles", TypeList, "", 0, 2 * kib, nil, "addresses of consoles that have their users sign in at sign_in.url, such as https://bi1.example.com:14748"},
		{"sign_in.frames", TypeList, "", 0, 2 * kib, nil, "with user.source sign-in: sites whose pages may show the application in a frame, in which users can sign in, such as https://intranet.example.com; others cannot frame it then"},
		{"sign_in.hosts", TypeList, "", 0, 2 * kib, nil, "further names of the application default at which users sign in and stay, such as reports.example.com; at others they go to sign_in.url; those of other applications need not be named"},
		{"sign_in.jwt", TypeBool, "false", 0, 0, nil, "with user.source sign-in: programs may come with a signed token in Authorization, as user.jwt_* describe it; user.jwt_issuer and user.jwt_audience must be set"},
		{"sign_in.life", TypeDuration, "12h", 5 * minute, int64(LongestSignIn), nil, "a user is signed out this long after the provider has vouched for them last"},
		{"sign_in.provider", TypeText, "", 0, 63, nil, "with user.source sign-in: the provider that signs users in"},
		{"sign_in.recheck", TypeDuration, "1h", minute, int64(LongestSignIn), nil, "after this long the next page that a user opens passes by the provider, which may sign them out or give them other groups"},
		{"sign_in.roles", TypeList, "", 0, 2 * kib, nil, "who may operate the cluster with the company's account, and how far: group:bi-admins=admin,user:eve@corp.example=viewer; empty: nobody"},
		{"sign_in.strict", TypeBool, "false", 0, 0, nil, "ten minutes after sign_in.recheck a sign-in ends for which the provider has not vouched again, with its WebSockets, also while the provider is away"},
		{"sign_in.url", TypeText, "", 0, 256, nil, "with user.source sign-in: the address to which the provider sends users back, of all hosts, such as https://bi.example.com"},
		{"site.colour", TypeText, "", 0, 7, nil, "colour of the site on usher's own pages, such as 1a6b8c; empty: none"},
		{"site.logo", TypePicture, "", 0, 32 * kib, nil, "logo of the site on these pages: usher setting set site.logo --file logo.png; empty: none"},
		{"site.notice", TypeText, "", 0, kib, nil, "words of the site on these pages, in its own language, such as whom to call; empty: none"},
		{"site.title", TypeText, "", 0, 128, nil, "name of the site on these pages; empty: none"},
		{"user.forward_groups_header", TypeText, "Remote-Groups", 0, 64, nil, "with user.source forward-auth: the header of the service's answer that names the user's groups; empty: none does"},
		{"user.forward_groups_separator", TypeText, ",", 1, 1, nil, "with user.source forward-auth: the character between these groups"},
		{"user.forward_headers", TypeList, "", 0, kib, nil, "with user.source forward-auth: headers of the service's answer that engines get, such as Remote-User,Remote-Email; nobody else can send them"},
		{"user.forward_hosts", TypeList, "", 0, 2 * kib, nil, "with user.source forward-auth: the names of the application default, such as bi.example.com; at others it lets nobody in, because the service would judge by another site's rules"},
		{"user.forward_timeout", TypeDuration, "5s", sec / 10, minute, nil, "with user.source forward-auth: how long the service may take; after that the user gets 503"},
		{"user.forward_url", TypeText, "", 0, 512, nil, "with user.source forward-auth: the service that is asked about each request, such as https://auth.example.com/api/authz/forward-auth"},
		{"user.forward_user_header", TypeText, "Remote-User", 1, 64, nil, "with user.source forward-auth: the header of the service's answer that names the user"},
		{"user.source", TypeEnum, "none", 0, 0, []string{"none", "header", "jwt", "sign-in", "forward-auth"}, "how the user of a request is known: not at all, by a header of a trusted network, by a signed token (JWT), because the door has them sign in, or by a service that the door asks"},
	},
	10: {
		{"egress.proxy", TypeText, "", 0, 512, nil, "HTTP proxy for the URLs that tasks call, identity providers and key sets, such as http://proxy.example.com:3128 or http://USER@proxy.example.com:3128; empty: none"},
		{"egress.proxy_bypass", TypeList, "", 0, 2 * kib, nil, "domains and networks that are reached without egress.proxy, such as corp.example,10.0.0.0/8; loopback always is"},
		{"egress.proxy_password", TypeSecret, "", 0, MaxSecretBytes, nil, "password of the user in egress.proxy"},
		{"engine.cores", TypeInt, "0", 0, 4096, nil, "number of cores that an engine can use, for the driver process; 0: automatic"},
		{"engine.documents_metric", TypeText, "", 0, 512, nil, "with engine.driver metrics: the metric and the label that name the loaded documents, such as document_bytes by name; empty: none"},
		{"engine.driver", TypeEnum, "auto", 0, 0, []string{"auto", "usher", "process", "metrics"}, "source of an engine's load: usher's load call, the CPU time of its processes, or its Prometheus page; auto: the load call if it reports a load, otherwise the processes of a local engine"},
		{"engine.load_metric", TypeText, "", 0, 512, nil, "with engine.driver metrics: a selector and its value at full load, such as requests_in_flight / 200; counters are converted to rates per second"},
		{"engine.metrics_path", TypeText, "/metrics", 1, 512, nil, "with engine.driver metrics: the path of the Prometheus page on the engine"},
		{"placement.memory_reserve", TypeInt, "10", 0, 100, nil, "percent of a machine's memory that should stay free; below it, its engines are saturated and get new sessions only if no other engine takes them; 0: no reserve"},
		{SettingClosed, TypeList, "", 0, 2 * kib, nil, "patterns of engines that no user reaches until an application claims them; usher adds those that a protected application loses"},
	},
}

// settingList holds the settings of one feature level, sorted by key.
type settingList []Spec

// settingLists holds the list of each feature level, indexed by level.
var settingLists = func() []settingList {
	lists := []settingList{specs}
	for level := uint32(1); level <= FeatureLevel; level++ {
		lists = append(lists, lists[level-1].with(laterSpecs[level]))
	}
	return lists
}()

// settingsAt returns the settings of a feature level. For an unknown level it returns the newest list, but a cluster never reaches
// a level that one of its nodes does not support.
func settingsAt(level uint32) settingList { return settingLists[min(level, FeatureLevel)] }

func (l settingList) with(changes []Spec) settingList {
	if len(changes) == 0 {
		return l
	}
	out := slices.Clone(l)
	for _, s := range changes {
		i, ok := out.index(s.Key)
		if ok {
			out[i] = s
		} else {
			out = slices.Insert(out, i, s)
		}
	}
	return out
}

func (l settingList) index(key string) (int, bool) {
	return slices.BinarySearchFunc(l, key, func(s Spec, k string) int { return strings.Compare(s.Key, k) })
}

func (l settingList) find(key string) (Spec, bool) {
	if i, ok := l.index(key); ok {
		return l[i], true
	}
	return Spec{}, false
}

// canonical validates a value and returns its stored form.
func (l settingList) canonical(key, value string) (string, *Error) {
	spec, ok := l.find(key)
	if !ok {
		return "", l.unknown(key)
	}
	if len(value) > MaxCommandBytes/4 && spec.Type != TypePicture {
		return "", refuse(CodeInvalid, "setting %s: the value is far too long", key)
	}
	if spec.Type == TypeSecret {
		return "", refuse(CodeInvalid, "setting %s is a secret: set it alone, with usher setting set %s --file FILE", key, key)
	}
	out, err := spec.canonical(strings.TrimSpace(value))
	if err != nil {
		return "", refuse(CodeInvalid, "setting %s: %q is not %s", key, clip(value, 64), spec.Range())
	}
	return out, nil
}

// levelOf returns the feature level required to set a value: the lowest level from which all later levels treat the value
// identically. If value is empty, only the key is considered.
func levelOf(key, value string) uint32 {
	level := uint32(FeatureLevel)
	for ; level > 1; level-- {
		now, known := settingsAt(level).find(key)
		before, knew := settingsAt(level - 1).find(key)
		if known != knew || now.Type != before.Type {
			return level
		}
		if value == "" || !known || known && now.Type == TypeSecret {
			continue
		}
		is, err := now.canonical(strings.TrimSpace(value))
		was, errBefore := before.canonical(strings.TrimSpace(value))
		if is != was || (err == nil) != (errBefore == nil) {
			return level
		}
	}
	return level
}

func (l settingList) unknown(key string) *Error {
	msg := fmt.Sprintf("there is no setting %q", clip(key, 64))
	if near := l.nearest(key); near != "" {
		msg += fmt.Sprintf(": did you mean %s?", near)
	}
	return refuse(CodeNotFound, "%s", msg)
}

// nearest returns the known key that is most similar to a mistyped one, or "".
func (l settingList) nearest(key string) string {
	best, dist := "", 4
	for _, s := range l {
		if strings.HasSuffix(s.Key, "."+key) {
			return s.Key
		}
		if d := distance(key, s.Key); d < dist {
			best, dist = s.Key, d
		}
	}
	return best
}

// distance returns the Levenshtein distance between two short strings.
func distance(a, b string) int {
	if len(a) > 64 {
		return len(a)
	}
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		prev := row[0]
		row[0] = i + 1
		for j := range len(b) {
			cost := 1
			if a[i] == b[j] {
				cost = 0
			}
			next := prev + cost
			for _, d := range []int{row[j] + 1, row[j+1] + 1} {
				if d < next {
					next = d
				}
			}
			prev, row[j+1] = row[j+1], next
		}
	}
	return row[len(b)]
}
