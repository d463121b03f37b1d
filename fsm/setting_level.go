package fsm

import (
	"fmt"
	"slices"
	"strings"
)

// All nodes must agree on the definitions of settings. During a rolling upgrade, only some nodes know a new setting, range or
// default. Each feature level therefore has its own list, and commands use the list of the cluster's level.

// laterSpecs lists the settings that each feature level added or changed. An entry replaces any older one with the same key. Only
// the help texts of a released level may change. Each new setting also needs a constant in setting_keys.go.
var laterSpecs = map[uint32][]Spec{
	6: {
		{"document.ignore_case", TypeBool, "false", 0, 0, nil,
			"Treat document names as equal if they differ only in case or in \\ and /. Use this for engines on Windows, such as " +
				"QlikView."},
		{"door.identity_headers", TypeList, "*", 0, 2 * kib, nil,
			"Identity headers, in addition to user.header, that are passed to engines from door.trusted_networks. * passes all of " +
				"them, even those that a user forged. They are never passed from other networks."},
		{"door.websocket_origins", TypeList, "*", 0, 2 * kib, nil,
			"Other hosts whose pages may open WebSockets, such as app.example.com or *.example.com. The door's own host always may. " +
				"* allows all."},
		{"door.keep_alive_timeout", TypeDuration, "75s", sec, hr, nil,
			"How long an idle user connection stays open. Connections from door.trusted_networks stay open for at least 11m, so that " +
				"the proxy closes them first."},
		{"door.answer_idle_timeout", TypeDuration, "0s", 0, 168 * hr, nil,
			"How long an engine may stall in the middle of a response before the request is aborted. 0s means no limit."},
	},
	8: {
		{"engine.health_probe", TypeText, "", 0, 512, nil,
			"Health probe for engines: tcp, or [METHOD] PATH [STATUS] [host=HOST]. If set, it overrides engine.health in the nodes' " +
				"configuration."},
		{"engine.identity", TypeEnum, "none", 0, 0, []string{"none", "grafana", "grafana-jwt", "headers", "qliksense", "qlikview", "shiny"},
			"How the user's identity is passed to engines: in the header that the named product expects, in engine.identity_headers " +
				"(headers), or not at all (none). Only usher can send the selected headers."},
		{"engine.identity_certificate", TypeInt, "1", 1, 1_000_000, nil,
			"If engine.identity is qliksense, the number of the certificate that is installed on the engines. Its key signs the " +
				"user's identity."},
		{"engine.identity_domains", TypeList, "", 0, 2 * kib, nil,
			"Replacements for {domain} in engine.identity_name, such as corp.example=CORP. Other domains are unchanged."},
		{"engine.identity_headers", TypeList, "", 0, 512, nil,
			"Headers in which engines receive the user name, if engine.identity is headers."},
		{"engine.identity_name", TypeText, "", 0, 256, nil,
			"Template for the user name that engines receive. {user} is the full name, and {domain} and {name} are its parts. Empty " +
				"means {user}, or {domain}\\{name} for qliksense."},
	},
	9: {
		{"audit.access_keep", TypeDuration, "2160h", 0, 87600 * hr, nil,
			"How long nodes keep records of sign-ins, opened documents and denied access. 0s keeps no records."},
		{"audit.access_size", TypeSize, "1073741824", 8 * 1024 * kib, tib, nil,
			"Disk space for access records on each node. One day may use an eighth of it, and the oldest days are deleted first."},
		{"door.allow_networks", TypeNetworks, "", 0, 2 * kib, nil,
			"Networks from which users may connect. Others get status 403, even on the sign-in pages. Empty allows all."},
		{"door.compress", TypeBool, "false", 0, 0, nil,
			"Compress text, scripts and data of 1 KiB or more with gzip, unless the engine already has. Read about the BREACH attack " +
				"in the manual first."},
		{"door.engine_cookies", TypeEnum, "kept", 0, 0, []string{"kept", "secure", "lax", "strict", "none", "partitioned"},
			"How cookies from engines are changed over TLS: kept leaves them unchanged; secure adds Secure; lax, strict and none " +
				"also set SameSite; partitioned is like none, with separate cookies for each site that embeds this one in a frame."},
		{"door.hsts_subdomains", TypeBool, "false", 0, 0, nil, "Extend door.hsts to all subdomains of the host."},
		{"door.http2", TypeBool, "true", 0, 0, nil, "Offer HTTP/2 to browsers on TLS connections. If false, only HTTP/1.1 is used."},
		{"door.methods", TypeList, "", 0, 256, nil,
			"HTTP methods that users may send to engines, such as GET,POST. GET includes HEAD. Other methods get status 405. Empty " +
				"allows all."},
		{"door.public_port", TypeInt, "0", 0, 65535, nil,
			"HTTPS port to which door.redirect sends users. Set it if the door is behind port forwarding. 0 means 443 or the door's " +
				"own port."},
		{"door.rate_burst", TypeInt, "200", 1, 1_000_000, nil,
			"Number of requests that a user may send in a burst under door.rate_limit. One page can need dozens."},
		{"door.rate_limit", TypeInt, "0", 0, 10_000_000, nil,
			"Maximum requests per minute at each door for one user, or for one address if the user is anonymous. Further requests " +
				"get status 429. 0 means no limit."},
		{"door.rewrite_redirects", TypeBool, "false", 0, 0, nil,
			"Rewrite redirects that point to an engine's own address, or from https to http, to the same path on the host that the " +
				"user requested. Cookies for the engine's host are also changed to that host."},
		{"door.strip_prefix", TypeBool, "false", 0, 0, nil,
			"For an application served under a path, remove that path from requests and send it in X-Forwarded-Prefix. It is added " +
				"back to redirects and cookies."},
		{"portal.at_root", TypeBool, "false", 0, 0, nil,
			"Send requests for / to the portal instead of an engine. Requires portal.enabled. Other applications do not inherit this " +
				"setting."},
		{"portal.document_address", TypeText, "", 0, 512, nil,
			"URL template for the portal's document links, such as /QvAJAXZfc/opendoc.htm?document={document}. Empty uses the first " +
				"suitable pattern in door.document_patterns."},
		{"portal.enabled", TypeBool, "false", 0, 0, nil,
			"Serve a portal at door.own_path, such as /usher/, that lists the documents that each user may open."},
		{"portal.libraries", TypeList, "", 0, 2 * kib, nil,
			"Library files that the portal lists as documents, such as documents/*.csv,apps/*.qvw. A document's name is its path in " +
				"the library, without .csv."},
		{"sign_in.access", TypeEnum, "signed-in", 0, 0, []string{"signed-in", "open", AccessGranted},
			"Who may reach the engines. If user.source is sign-in, signed-in admits all signed-in users, and open admits everyone. " +
				"With any user.source, granted admits only the users that grants name."},
		{"sign_in.consoles", TypeList, "", 0, 2 * kib, nil,
			"URLs of the consoles whose users sign in through sign_in.url, such as https://bi1.example.com:14748."},
		{"sign_in.frames", TypeList, "", 0, 2 * kib, nil,
			"Sites that may embed the application in a frame in which users can sign in, such as https://intranet.example.com. If " +
				"set, other sites cannot embed it. Applies if user.source is sign-in."},
		{"sign_in.hosts", TypeList, "", 0, 2 * kib, nil,
			"Additional host names of the default application on which users can sign in, such as reports.example.com. On unlisted " +
				"hosts, users are sent to sign_in.url. Hosts of other applications need not be listed."},
		{"sign_in.jwt", TypeBool, "false", 0, 0, nil,
			"If user.source is sign-in, also accept a JWT in the Authorization header, for programs. The user.jwt_* settings apply, " +
				"and user.jwt_issuer and user.jwt_audience must be set."},
		{"sign_in.life", TypeDuration, "12h", 5 * minute, int64(LongestSignIn), nil,
			"A user is signed out this long after the identity provider last confirmed their sign-in."},
		{"sign_in.provider", TypeText, "", 0, 63, nil, "Name of the identity provider to use if user.source is sign-in."},
		{"sign_in.recheck", TypeDuration, "1h", minute, int64(LongestSignIn), nil,
			"After this long, a user's next page load checks the sign-in with the identity provider again, which may sign them out " +
				"or change their groups."},
		{"sign_in.roles", TypeList, "", 0, 2 * kib, nil,
			"Administrative roles for users and groups from the identity provider, such as " +
				"group:bi-admins=admin,user:eve@corp.example=viewer. Empty assigns no roles."},
		{"sign_in.strict", TypeBool, "false", 0, 0, nil,
			"End a sign-in and its WebSockets if the identity provider has not confirmed it within ten minutes after " +
				"sign_in.recheck, even if the provider is unreachable."},
		{"sign_in.url", TypeText, "", 0, 256, nil,
			"Public URL to which the identity provider redirects users of all hosts after sign-in, such as https://bi.example.com. " +
				"Required if user.source is sign-in."},
		{"site.colour", TypeText, "", 0, 7, nil, "Optional color for usher's own pages, in hexadecimal, such as 1a6b8c."},
		{"site.logo", TypePicture, "", 0, 32 * kib, nil,
			"Optional logo on usher's own pages. Set it with: usher setting set site.logo --file logo.png."},
		{"site.notice", TypeText, "", 0, kib, nil, "Optional text on usher's own pages, such as a support contact. It is not translated."},
		{"site.title", TypeText, "", 0, 128, nil, "Optional site name on usher's own pages."},
		{"user.forward_groups_header", TypeText, "Remote-Groups", 0, 64, nil,
			"Header in the forward-auth service's response that lists the user's groups. Empty means no groups."},
		{"user.forward_groups_separator", TypeText, ",", 1, 1, nil, "Character that separates the groups in user.forward_groups_header."},
		{"user.forward_headers", TypeList, "", 0, kib, nil,
			"Headers of the forward-auth service's response that are passed to engines, such as Remote-User,Remote-Email. Clients " +
				"cannot send these headers themselves."},
		{"user.forward_hosts", TypeList, "", 0, 2 * kib, nil,
			"Host names of the default application if user.source is forward-auth, such as bi.example.com. Requests for other hosts " +
				"are rejected, because the service would apply another site's rules to them."},
		{"user.forward_timeout", TypeDuration, "5s", sec / 10, minute, nil,
			"How long to wait for the forward-auth service before the user gets status 503."},
		{"user.forward_url", TypeText, "", 0, 512, nil,
			"URL of the service that authorizes each request if user.source is forward-auth, such as " +
				"https://auth.example.com/api/authz/forward-auth."},
		{"user.forward_user_header", TypeText, "Remote-User", 1, 64, nil,
			"Header in the forward-auth service's response that contains the user name."},
		{"user.source", TypeEnum, "none", 0, 0, []string{"none", "header", "jwt", "sign-in", "forward-auth"},
			"How users are identified: not at all (none), by a header from a trusted proxy (header), by a signed token (jwt), by " +
				"signing in at the door (sign-in), or by an external service (forward-auth)."},
	},
	10: {
		{"egress.proxy", TypeText, "", 0, 512, nil,
			"HTTP proxy for requests to task URLs, identity providers and JWK sets, such as http://proxy.example.com:3128 or " +
				"http://USER@proxy.example.com:3128. Empty sets no proxy."},
		{"egress.proxy_bypass", TypeList, "", 0, 2 * kib, nil,
			"Domains and networks that bypass egress.proxy, such as corp.example,10.0.0.0/8. Loopback addresses always do."},
		{"egress.proxy_password", TypeSecret, "", 0, MaxSecretBytes, nil, "Password of the user in egress.proxy."},
		{"engine.cores", TypeInt, "0", 0, 4096, nil,
			"Number of cores that an engine can use, for measuring its load with the process driver. 0 means automatic."},
		{"engine.documents_metric", TypeText, "", 0, 512, nil,
			"Optional metric and label that list the loaded documents if engine.driver is metrics, such as document_bytes by name."},
		{"engine.driver", TypeEnum, "auto", 0, 0, []string{"auto", "usher", "process", "metrics"},
			"How an engine's load is measured: by usher's load call (usher), the CPU time of its processes (process), or its " +
				"Prometheus page (metrics). With auto, the load call is used if it reports a load, and otherwise the processes of a " +
				"local engine."},
		{"engine.load_metric", TypeText, "", 0, 512, nil,
			"Metric selector and its value at full load if engine.driver is metrics, such as requests_in_flight / 200. Counters are " +
				"converted to rates per second."},
		{"engine.metrics_path", TypeText, "/metrics", 1, 512, nil, "Path of the engine's Prometheus page, if engine.driver is metrics."},
		{"placement.memory_reserve", TypeInt, "10", 0, 100, nil,
			"Percentage of a machine's memory that should stay free. With less free memory, its engines count as saturated and get " +
				"new sessions only as a last resort. 0 disables the reserve."},
		{"engine.closed", TypeList, "", 0, 2 * kib, nil,
			"Patterns of engines that users cannot reach until an application claims them. When an application with restricted " +
				"access loses engines, usher adds them here."},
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
