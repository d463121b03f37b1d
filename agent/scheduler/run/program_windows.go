package run

import (
	"os"

	"golang.org/x/sys/windows"
)

// zoneVariable is not TZ, because Microsoft's C library reads that variable but misinterprets names such as Europe/Berlin.
const zoneVariable = "USHER_ZONE"

func workDir() string { return os.TempDir() }

// systemEnv returns the environment that Windows gives a new session of the agent's account. It has none of the agent's own variables.
func systemEnv() ([]string, error) {
	var token windows.Token
	const access = windows.TOKEN_QUERY | windows.TOKEN_DUPLICATE | windows.TOKEN_IMPERSONATE
	if err := windows.OpenProcessToken(windows.CurrentProcess(), access, &token); err != nil {
		return nil, err
	}
	defer token.Close()
	return token.Environ(false)
}
