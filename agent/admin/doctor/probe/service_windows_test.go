package probe

import (
	"testing"

	"golang.org/x/sys/windows"
)

func TestWindowsServiceStatusMapsToUnitState(t *testing.T) {
	for want, s := range map[string]windows.SERVICE_STATUS{
		"active ":             {CurrentState: windows.SERVICE_RUNNING},
		"inactive ":           {CurrentState: windows.SERVICE_STOPPED, Win32ExitCode: 1077},
		"failed exit code 78": {CurrentState: windows.SERVICE_STOPPED, Win32ExitCode: 1066, ServiceSpecificExitCode: 78},
	} {
		if u := unitOf(s, windows.SERVICE_AUTO_START); u.Active+" "+u.Result != want || u.File != "enabled" {
			t.Errorf("unitOf = %+v, want %s and enabled", u, want)
		}
	}
}
