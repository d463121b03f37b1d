//go:build unix

package run

const zoneVariable = "TZ"

func workDir() string { return "/" }

func systemEnv() ([]string, error) { //nolint:unparam // it can fail on Windows
	return []string{"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"}, nil
}
