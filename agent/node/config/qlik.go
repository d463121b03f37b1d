package config

import "net/url"

// Qlik configures the drivers qliksense and qlikview. These are not cluster settings, because Qlik Sense's certificate can act as
// any user, and so only the machine's administrator may decide where it is used.
type Qlik struct {
	Certificates string // directory of the certificates exported from Qlik Sense
	ServerName   string // name in the Qlik Sense server's certificate; "" is the host of the engine's URL
	Hook         string // listen address of the load-balancing hook; "" disables it

	Management      string // URL of the QlikView Management Service
	User            string
	PasswordFile    string
	EDXPasswordFile string // "" if the EDX triggers have no password
}

func qlikFields() []Field {
	return []Field{
		{Key: "engine.qlik_certificates", Flag: "qlik-certificates", Env: "USHER_QLIK_CERTIFICATES", Value: "DIR",
			Help:    "directory with client.pem, client_key.pem and root.pem, exported from Qlik Sense",
			pointer: func(c *Config) any { return &c.Engine.Qlik.Certificates }},
		{Key: "engine.qlik_server_name", Flag: "qlik-server-name", Env: "USHER_QLIK_SERVER_NAME", Value: "NAME",
			Help:    "host name in the certificate of the Qlik Sense engine; by default the host of the engine's URL",
			pointer: func(c *Config) any { return &c.Engine.Qlik.ServerName }},
		{Key: "engine.qlik_hook", Flag: "qlik-hook", Env: "USHER_QLIK_HOOK", Value: "HOST:PORT",
			Help:    "loopback address on which to serve as the load-balancing module of the Qlik Sense proxy",
			pointer: func(c *Config) any { return &c.Engine.Qlik.Hook }},
		{Key: "engine.qlikview_management", Flag: "qlikview-management", Env: "USHER_QLIKVIEW_MANAGEMENT", Value: "URL",
			Help:    "address of the QlikView Management Service, such as http://qms.corp.example:4799",
			pointer: func(c *Config) any { return &c.Engine.Qlik.Management }},
		{Key: "engine.qlikview_user", Flag: "qlikview-user", Env: "USHER_QLIKVIEW_USER", Value: "NAME",
			Help:    "Windows account, with its domain, that starts QlikView's EDX tasks",
			pointer: func(c *Config) any { return &c.Engine.Qlik.User }},
		{Key: "engine.qlikview_password_file", Flag: "qlikview-password-file", Env: "USHER_QLIKVIEW_PASSWORD_FILE", Value: "FILE",
			Help:    "file that holds the password of --qlikview-user",
			pointer: func(c *Config) any { return &c.Engine.Qlik.PasswordFile }},
		{Key: "engine.qlikview_edx_password_file", Flag: "qlikview-edx-password-file", Env: "USHER_QLIKVIEW_EDX_PASSWORD_FILE",
			Value: "FILE", Help: "file that holds the password of QlikView's EDX triggers, if they have one",
			pointer: func(c *Config) any { return &c.Engine.Qlik.EDXPasswordFile }},
	}
}

func (v *validator) qlik(q Qlik) {
	if q.Hook != "" && v.listen("engine.qlik_hook", q.Hook) && !isLoopback(q.Hook) {
		v.add("engine.qlik_hook", "use a loopback address, such as 127.0.0.1:14750", "the hook does not authenticate its callers")
	}
	if q.Management == "" && q.User == "" && q.PasswordFile == "" && q.EDXPasswordFile == "" {
		return
	}
	u, err := url.Parse(q.Management)
	if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Hostname() == "" || u.User != nil {
		v.add("engine.qlikview_management", "give a URL without a user or password, such as http://qms.corp.example:4799",
			"the address of the QlikView Management Service is missing or invalid")
	}
	if q.User == "" {
		v.add("engine.qlikview_user", `give a Windows account, such as CORP\usher`, "the QlikView Management Service needs a user")
	}
	if q.PasswordFile == "" {
		v.add("engine.qlikview_password_file", "give a file that holds the password", "the QlikView Management Service needs a password")
	}
}
