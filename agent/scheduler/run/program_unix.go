//go:build unix

package run

import (
	"os"
	"os/user"
)

const zoneVariable = "TZ"

func workDir() string { return "/" }

func systemEnv() ([]string, error) { //nolint:unparam // it can fail on Windows
	all := []string{"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"}
	name := os.Getenv("USER")
	if account, err := user.Current(); err == nil {
		name = account.Username
	}
	if name != "" { // A container may run with an ID that has no name.
		all = append(all, "LOGNAME="+name, "USER="+name)
	}
	return all, nil
}
