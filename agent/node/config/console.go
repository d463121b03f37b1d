package config

import "net"

// ConsoleURL is where browsers on this machine find the console when the admin API listens on an address; "" for nowhere.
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
	if len(c.API.Names) > 0 { // which the certificate has, rather than an address
		host = c.API.Names[0]
	}
	return "https://" + net.JoinHostPort(host, port)
}
