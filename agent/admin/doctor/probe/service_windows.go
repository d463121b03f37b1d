package probe

import (
	"errors"
	"fmt"

	"golang.org/x/sys/windows"
	"golang.org/x/sys/windows/registry"

	"github.com/ushercluster/usher/agent/admin/doctor"
)

// windowsService describes the service in systemd's terms. It needs no administrator's rights.
func windowsService() *doctor.Unit {
	status, err := queryService()
	switch {
	case errors.Is(err, windows.ERROR_SERVICE_DOES_NOT_EXIST):
		return &doctor.Unit{Load: "not-found"}
	case err != nil:
		return &doctor.Unit{Err: fmt.Errorf("query the service: %w", err)}
	}
	var start uint64
	if key, err := registry.OpenKey(registry.LOCAL_MACHINE, `SYSTEM\CurrentControlSet\Services\usher`, registry.QUERY_VALUE); err == nil {
		start, _, _ = key.GetIntegerValue("Start")
		_ = key.Close()
	}
	return unitOf(status, start)
}

func queryService() (status windows.SERVICE_STATUS, err error) {
	m, err := windows.OpenSCManager(nil, nil, windows.SC_MANAGER_CONNECT)
	if err != nil {
		return status, err
	}
	defer windows.CloseServiceHandle(m) //nolint:errcheck // only read from
	s, err := windows.OpenService(m, windows.StringToUTF16Ptr("usher"), windows.SERVICE_QUERY_STATUS)
	if err != nil {
		return status, err
	}
	err = errors.Join(windows.QueryServiceStatus(s, &status), windows.CloseServiceHandle(s))
	return status, err
}

func unitOf(s windows.SERVICE_STATUS, start uint64) *doctor.Unit {
	u := &doctor.Unit{Load: "loaded", Active: "inactive", File: "not started automatically"}
	if start == windows.SERVICE_AUTO_START {
		u.File = "enabled"
	}
	switch exit := windows.Errno(s.Win32ExitCode); {
	case s.CurrentState != windows.SERVICE_STOPPED:
		u.Active = "active"
	case exit == windows.ERROR_SERVICE_SPECIFIC_ERROR:
		u.Active, u.Result = "failed", fmt.Sprintf("exit code %d", s.ServiceSpecificExitCode)
	case exit != 0 && exit != windows.ERROR_SERVICE_NEVER_STARTED:
		u.Active, u.Result = "failed", exit.Error()
	}
	return u
}
