// Package monitoring tests alerts and the files in docs/prometheus with real agents, a real mail server and a real Prometheus.
// Run it with ./scripts/test.sh monitoring.
package monitoring
