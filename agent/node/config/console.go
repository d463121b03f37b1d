package config

import "net"

// ConsoleURL returns the console's base URL for browsers on this machine, given the admin API's listen address. It returns "" if
// the API has no TCP listener.
func (c Config) ConsoleURL(listen string) string {
	host, port, err := net.SplitHostPort(listen)
	if err != nil {
		return ""
	}
	if ip := net.ParseIP(host); ip == nil || ip.IsUnspecified() {
		host = "127.0.0.1"
	}
	if c.API.TLSCert == "" {
		return "http://" + net.JoinHostPort(host, port)
	}
	if len(c.API.Names) > 0 { // the certificate is more likely to cover a name than an address
		host = c.API.Names[0]
	}
	return "https://" + net.JoinHostPort(host, port)
}
