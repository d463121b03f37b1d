package config

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// Field describes a configuration field. Flags, variables, the keys of the file and the
// documentation are made from the same table.
type Field struct {
	Key      string // in the file: "cluster.bind"
	Flag     string // without dashes: "bind"
	Env      string // "USHER_BIND"
	Value    string // placeholder in the help: "HOST:PORT"
	Help     string // one line
	Multiple bool   // takes several values; separated by commas in the environment
	Hidden   bool   // omitted from the help, and from Print if it has its default

	pointer func(*Config) any // *string, *[]string, *time.Duration or *bool
}

// IsBool reports whether a field is a boolean: its flag needs no value.
func (f Field) IsBool() bool {
	_, ok := f.pointer(new(Config)).(*bool)
	return ok
}

// Fields lists every field, in the order of the documentation.
func Fields() []Field {
	return slices.Concat(nodeFields(), clusterFields(), doorFields(), engineFields(), qlikFields(), processFields())
}

func nodeFields() []Field {
	return []Field{
		{Key: "data_dir", Flag: "data-dir", Env: "USHER_DATA_DIR", Value: "DIR",
			Help:    "directory for the node's identity, Raft log and caches; under systemd, add another one to ReadWritePaths",
			pointer: func(c *Config) any { return &c.DataDir }},
		{Key: "snapshot_dir", Flag: "snapshot-dir", Env: "USHER_SNAPSHOT_DIR", Value: "DIR",
			Help:    "directory for the node's automatic snapshots; by default snapshots/ in the data directory",
			pointer: func(c *Config) any { return &c.SnapshotDir }},
		{Key: "node.name", Flag: "name", Env: "USHER_NAME", Value: "NAME", Help: "name of this node; by default the machine's host name",
			pointer: func(c *Config) any { return &c.Node.Name }},
	}
}

func clusterFields() []Field {
	return []Field{
		{Key: "cluster.bind", Flag: "bind", Env: "USHER_BIND", Value: "HOST:PORT", Help: "address of the cluster port",
			pointer: func(c *Config) any { return &c.Cluster.Bind }},
		{Key: "cluster.advertise", Flag: "advertise", Env: "USHER_ADVERTISE", Value: "ADDRESS",
			Help: "address at which other nodes reach the cluster port: an IP address, an interface name or a network (10.0.0.0/8), " +
				"with an optional :port; by default the machine's only address",
			pointer: func(c *Config) any { return &c.Cluster.Advertise }},
		{Key: "cluster.join", Flag: "join", Env: "USHER_JOIN", Value: "HOST[:PORT]", Multiple: true,
			Help:    "address of a node of the cluster to join; may be repeated",
			pointer: func(c *Config) any { return &c.Cluster.Join }},
		{Key: "cluster.join_token_file", Flag: "join-token-file", Env: "USHER_JOIN_TOKEN_FILE", Value: "FILE",
			Help:    "file that holds the join token, - for standard input; by default USHER_JOIN_TOKEN",
			pointer: func(c *Config) any { return &c.Cluster.JoinTokenFile }},
		{Key: "cluster.secret_file", Flag: "cluster-secret-file", Env: "USHER_CLUSTER_SECRET_FILE", Value: "FILE",
			Help:    "file that holds a secret shared by all nodes, with which new ones join without a token",
			pointer: func(c *Config) any { return &c.Cluster.SecretFile }},
		{Key: "cluster.bootstrap", Flag: "bootstrap", Env: "USHER_BOOTSTRAP", Value: "NAME",
			Help:    "name of the node that creates the cluster if every --join address reports that it has none",
			pointer: func(c *Config) any { return &c.Cluster.Bootstrap }},
		{Key: "cluster.extra_networks", Flag: "extra-network", Env: "USHER_EXTRA_NETWORKS", Value: "CIDR", Multiple: true,
			Help:    "network that may connect to the cluster port although the setting cluster.allow_networks lacks it; may be repeated",
			pointer: func(c *Config) any { return &c.Cluster.ExtraNetworks }},
		{Key: "cluster.tcp_only", Flag: "tcp-only", Env: "USHER_TCP_ONLY", Value: "true|false",
			Help:    "gossip without UDP, which a cluster of 32 nodes or more otherwise uses where it works",
			pointer: func(c *Config) any { return &c.Cluster.TCPOnly }},
		{Key: "cluster.election_timeout", Flag: "election-timeout", Env: "USHER_ELECTION_TIMEOUT", Value: "DURATION", Hidden: true,
			Help:    "time without a heartbeat from the central node before an election; must be the same on all nodes",
			pointer: func(c *Config) any { return &c.Cluster.ElectionTimeout }},
	}
}

func doorFields() []Field {
	return []Field{
		{Key: "door.listen", Flag: "door", Env: "USHER_DOOR", Value: "HOST:PORT", Help: "address on which the door listens for users",
			pointer: func(c *Config) any { return &c.Door.Listen }},
		{Key: "door.public_name", Flag: "public-name", Env: "USHER_PUBLIC_NAME", Value: "NAME",
			Help:    "host name or address at which users reach this door; --dns lists an address instead of the door's own",
			pointer: func(c *Config) any { return &c.Door.PublicName }},
		{Key: "door.tls", Flag: "door-tls", Env: "USHER_DOOR_TLS", Value: "cluster|internal",
			Help: "serve users over TLS without --door-cert: with the certificates that all doors share (cluster; see usher cluster " +
				"certificate), or with one from the cluster's own CA (internal)",
			pointer: func(c *Config) any { return &c.Door.TLS }},
		{Key: "door.tls_cert", Flag: "door-cert", Env: "USHER_DOOR_CERT", Value: "FILE", Multiple: true,
			Help:    "TLS certificate of the door (PEM or PFX); may be repeated for more host names",
			pointer: func(c *Config) any { return &c.Door.TLSCerts }},
		{Key: "door.tls_key", Flag: "door-key", Env: "USHER_DOOR_KEY", Value: "FILE", Multiple: true,
			Help:    "private key for --door-cert (PEM), or a file with its PFX password; may be repeated, in the same order",
			pointer: func(c *Config) any { return &c.Door.TLSKeys }},
		{Key: "door.redirect", Flag: "door-redirect", Env: "USHER_DOOR_REDIRECT", Value: "HOST:PORT",
			Help:    "address on which to redirect plain HTTP requests to the door's HTTPS address",
			pointer: func(c *Config) any { return &c.Door.Redirect }},
		{Key: "door.proxy_protocol", Flag: "door-proxy-protocol", Env: "USHER_DOOR_PROXY_PROTOCOL", Value: "true|false",
			Help:    "accept users only through proxies in door.trusted_networks that send PROXY protocol headers (version 1 or 2)",
			pointer: func(c *Config) any { return &c.Door.ProxyProtocol }},
		{Key: "door.dns", Flag: "dns", Env: "USHER_DNS", Value: "HOST:PORT",
			Help:    "address on which to resolve the names in the setting dns.names to the healthy doors, over UDP and TCP",
			pointer: func(c *Config) any { return &c.Door.DNS }},
		{Key: "api.listen", Flag: "api", Env: "USHER_API", Value: "HOST:PORT",
			Help:    `address of the admin API, or "off" to use only the socket; a non-loopback address requires --api-tls or --api-cert`,
			pointer: func(c *Config) any { return &c.API.Listen }},
		{Key: "api.socket", Flag: "socket", Env: "USHER_SOCKET", Value: "PATH",
			Help:    `Unix socket or Windows named pipe of the admin API; "off" for none`,
			pointer: func(c *Config) any { return &c.API.Socket }},
		{Key: "api.socket_group", Flag: "socket-group", Env: "USHER_SOCKET_GROUP", Value: "NAME",
			Help: "system group whose members get the operator role on the socket; " +
				"root and the agent's own user are administrators (Linux)",
			pointer: func(c *Config) any { return &c.API.SocketGroup }},
		{Key: "api.tls", Flag: "api-tls", Env: "USHER_API_TLS", Value: "internal",
			Help:    "serve the admin API with a certificate from the cluster's own CA (usher cluster ca prints it), instead of --api-cert",
			pointer: func(c *Config) any { return &c.API.TLS }},
		{Key: "api.tls_cert", Flag: "api-cert", Env: "USHER_API_CERT", Value: "FILE", Help: "certificate of the admin API (PEM or PFX)",
			pointer: func(c *Config) any { return &c.API.TLSCert }},
		{Key: "api.tls_key", Flag: "api-key", Env: "USHER_API_KEY", Value: "FILE",
			Help:    "private key for --api-cert (PEM), or a file with its PFX password",
			pointer: func(c *Config) any { return &c.API.TLSKey }},
		{Key: "api.names", Flag: "api-name", Env: "USHER_API_NAME", Value: "NAME", Multiple: true,
			Help:    "an additional host name of the admin API; may be repeated",
			pointer: func(c *Config) any { return &c.API.Names }},
	}
}

func engineFields() []Field {
	return []Field{
		{Key: "engines", Flag: "engine", Env: "USHER_ENGINE", Value: "[NAME=]URL", Multiple: true,
			Help:    `an engine (application server) to proxy: a URL, "builtin" for the demo engine, or "none"; may be repeated`,
			pointer: func(c *Config) any { return &c.Engines }},
		{Key: "engine.ignore_cluster", Flag: "engine-ignore-cluster", Env: "USHER_ENGINE_IGNORE_CLUSTER", Value: "true|false",
			Help:    "do not run the engines that applications define by URL; an explicit --engine none has this effect too",
			pointer: func(c *Config) any { return &c.Engine.IgnoreCluster }},
		{Key: "engine.health", Flag: "engine-health", Env: "USHER_ENGINE_HEALTH", Value: "PATH|tcp",
			Help:    "path for health checks of engines, or tcp to only check the connection",
			pointer: func(c *Config) any { return &c.Engine.Health }},
		{Key: "engine.probes", Flag: "engine-probe", Env: "USHER_ENGINE_PROBE", Value: "[NAME=]PROBE", Multiple: true,
			Help: "health check for one engine or all, overriding --engine-health: tcp, or [METHOD] PATH [STATUS] [host=HOST], " +
				"such as \"HEAD /healthz 200\"; may be repeated",
			pointer: func(c *Config) any { return &c.Engine.Probes }},
		{Key: "engine.processes", Flag: "engine-process", Env: "USHER_ENGINE_PROCESS", Value: "[NAME=]PROCESS", Multiple: true,
			Help: "systemd unit or program, such as shiny.service or QVS.exe, whose CPU time measures the load of one engine or all; " +
				"needed if the agent cannot find the process by its port; may be repeated",
			pointer: func(c *Config) any { return &c.Engine.Processes }},
		{Key: "engine.logs", Flag: "engine-log", Env: "USHER_ENGINE_LOG", Value: "PATTERN", Multiple: true,
			Help:    "log files of engines to archive if log.archive is on, such as /var/log/shiny-server/*.log; may be repeated",
			pointer: func(c *Config) any { return &c.Engine.Logs }},
		{Key: "engine.ca", Flag: "engine-ca", Env: "USHER_ENGINE_CA", Value: "FILE",
			Help:    "CA certificates for HTTPS engines (PEM), in addition to those that the machine trusts",
			pointer: func(c *Config) any { return &c.Engine.CA }},
		{Key: "engine.tls_names", Flag: "engine-tls-name", Env: "USHER_ENGINE_TLS_NAME", Value: "[NAME=]HOST", Multiple: true,
			Help:    "host name in the certificate of one HTTPS engine or all; by default the host of the engine's URL; may be repeated",
			pointer: func(c *Config) any { return &c.Engine.TLSNames }},
		{Key: "engine.secret_file", Flag: "engine-secret-file", Env: "USHER_ENGINE_SECRET_FILE", Value: "FILE",
			Help:    "file that holds the secret for the engines' load and reload calls",
			pointer: func(c *Config) any { return &c.Engine.SecretFile }},
		{Key: "engine.documents", Flag: "documents", Env: "USHER_DOCUMENTS", Value: "DIR",
			Help:    "directory of the built-in engine's CSV files, or library:NAME to use a library",
			pointer: func(c *Config) any { return &c.Engine.Documents }},
		{Key: "programs", Flag: "program", Env: "USHER_PROGRAM", Value: "NAME=COMMAND", Multiple: true,
			Help:    "a program that tasks may run; may be repeated",
			pointer: func(c *Config) any { return &c.Programs }},
		{Key: "library.dir", Flag: "library-dir", Env: "USHER_LIBRARY_DIR", Value: "DIR",
			Help: "directory that holds the library folders; by default /srv/usher if it exists, " +
				"or else libraries/ in the data directory",
			pointer: func(c *Config) any { return &c.Library.Dir }},
		{Key: "library.folders", Flag: "library-folder", Env: "USHER_LIBRARY_FOLDER", Value: "NAME=DIR", Multiple: true,
			Help:    "folder for a library that is stored outside --library-dir; may be repeated",
			pointer: func(c *Config) any { return &c.Library.Folders }},
	}
}

func processFields() []Field {
	return []Field{
		{Key: "log.level", Flag: "log-level", Env: "USHER_LOG_LEVEL", Value: "LEVEL", Help: "debug, info, warn or error",
			pointer: func(c *Config) any { return &c.Log.Level }},
		{Key: "log.format", Flag: "log-format", Env: "USHER_LOG_FORMAT", Value: "FORMAT",
			Help:    "json, or console for human-readable output",
			pointer: func(c *Config) any { return &c.Log.Format }},
		{Key: "log.file", Flag: "log-file", Env: "USHER_LOG_FILE", Value: "FILE",
			Help:    "log to this file instead of standard error; it is rotated at 20 MiB, and five old files are kept",
			pointer: func(c *Config) any { return &c.Log.File }},
		{Key: "stop.timeout", Flag: "stop-timeout", Env: "USHER_STOP_TIMEOUT", Value: "DURATION",
			Help:    "how long requests in progress may take to finish when the agent stops",
			pointer: func(c *Config) any { return &c.Stop.Timeout }},
	}
}

// set parses texts into the field.
func (f Field) set(c *Config, texts []string) error {
	switch p := f.pointer(c).(type) {
	case *[]string:
		*p = append([]string(nil), texts...) // nil when there are none
		return nil
	case *time.Duration:
		d, err := peer.ParseDuration(last(texts))
		if err != nil {
			return fmt.Errorf("%q is not a duration", last(texts))
		}
		*p = d
		return nil
	case *bool:
		switch text := strings.ToLower(last(texts)); text { // YAML also allows True and TRUE
		case "true", "false":
			*p = text == "true"
			return nil
		default:
			return fmt.Errorf("%q is neither true nor false", truncate(last(texts)))
		}
	case *string:
		*p = last(texts)
		return nil
	}
	panic("config: field " + f.Key + " has an unknown type")
}

// texts is the inverse of set.
func (f Field) texts(c Config) []string {
	switch p := f.pointer(&c).(type) {
	case *[]string:
		return *p
	case *time.Duration:
		return []string{p.String()}
	case *bool:
		return []string{strconv.FormatBool(*p)}
	case *string:
		return []string{*p}
	}
	panic("config: field " + f.Key + " has an unknown type")
}

func last(s []string) string {
	if len(s) == 0 {
		return ""
	}
	return s[len(s)-1]
}

// fieldByKey finds a field by its key.
func fieldByKey(key string) (Field, bool) {
	for _, f := range Fields() {
		if f.Key == key {
			return f, true
		}
	}
	return Field{}, false
}

// splitList parses a list from the environment.
func splitList(s string) []string {
	var out []string
	for part := range strings.SplitSeq(s, ",") {
		if part = strings.TrimSpace(part); part != "" {
			out = append(out, part)
		}
	}
	return out
}
