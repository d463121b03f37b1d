package service

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os/exec"
	"path/filepath"
	"strings"
	"time"
	"unsafe"

	"golang.org/x/sys/windows"
	"golang.org/x/sys/windows/registry"
	"golang.org/x/sys/windows/svc"
	"golang.org/x/sys/windows/svc/eventlog"
	"golang.org/x/sys/windows/svc/mgr"

	"github.com/ushercluster/usher/agent/base/acl"
	"github.com/ushercluster/usher/agent/base/hint"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
)

const (
	shutdownMillis = 90_000 // like TimeoutStopSec in the systemd unit
	waitTimeout    = 5 * time.Minute
	waitPoll       = 250 * time.Millisecond
)

type windowsSystem struct {
	manager        *mgr.Mgr
	name, programs string
}

func connect() (system, error) {
	programs, err := windows.KnownFolderPath(windows.FOLDERID_ProgramFiles, 0)
	if err != nil {
		return nil, fmt.Errorf("find Program Files: %w", err)
	}
	m, err := mgr.Connect()
	if err != nil {
		return nil, command.NewFailure(command.ExitDenied, fmt.Errorf("connect to the service manager: %w", err),
			"run the command with "+hint.Local().Privileged)
	}
	return windowsSystem{m, Name, programs}, nil
}

func (w windowsSystem) Close() error { return w.manager.Disconnect() }

func (w windowsSystem) programFiles() string { return w.programs }

func (windowsSystem) protect(dir string, mask uint32) error {
	service := acl.Entry{SID: acl.Service, Mask: mask}
	switch l, err := acl.Read(dir); {
	case errors.Is(err, fs.ErrNotExist):
		return acl.MkdirAll(dir, service)
	case err != nil || isProtected(l, mask):
		return err
	}
	return acl.Protect(dir, service)
}

func (w windowsSystem) register(program, account, password string) error {
	if needsPassword(account) || strings.HasSuffix(account, "$") {
		if err := allowServiceLogon(account, password); err != nil {
			return command.Failed(`check the password, and write the account as DOMAIN\name or .\name`, "--account %s: %w", account, err)
		}
	}
	s, err := w.manager.OpenService(w.name)
	if errors.Is(err, windows.ERROR_SERVICE_DOES_NOT_EXIST) {
		s, err = w.manager.CreateService(w.name, program, mgr.Config{
			DisplayName: w.name, Description: "Balances users, schedules tasks and replicates files for application servers.",
			StartType: mgr.StartAutomatic, ErrorControl: mgr.ErrorNormal,
			ServiceStartName: cmp.Or(account, virtualAccount), Password: password,
		})
	}
	if err == nil {
		defer s.Close()
		err = configure(s, program, account, password)
	}
	switch {
	case errors.Is(err, windows.ERROR_SERVICE_MARKED_FOR_DELETE):
		return command.Failed("close Services and Task Manager, then try again", "Windows is still removing the previous service")
	case err != nil:
		return fmt.Errorf("register the service: %w", err)
	}
	_ = eventlog.Remove(w.name) // Install rejects an existing source.
	return eventlog.InstallAsEventCreate(w.name, eventlog.Info|eventlog.Warning|eventlog.Error)
}

// configure sets the service's command line, account, shutdown timeout and recovery actions. It leaves the start type and the
// dependencies alone, because an operator may have changed them.
func configure(s *mgr.Service, program, account, password string) error {
	const keep = windows.SERVICE_NO_CHANGE
	secret := optional(password) // must be nil for virtual and managed accounts, but empty for built-in ones
	if a := strings.ToUpper(account); a == "LOCALSYSTEM" || strings.HasPrefix(a, `NT AUTHORITY\`) {
		secret = new(uint16)
	}
	line := optional(`"` + program + `" agent --service`)
	if err := windows.ChangeServiceConfig(s.Handle, keep, keep, keep, line, nil, nil, nil, optional(account), secret, nil); err != nil {
		return err
	}
	for level, value := range map[uint32]uint32{
		windows.SERVICE_CONFIG_SERVICE_SID_INFO: windows.SERVICE_SID_TYPE_UNRESTRICTED, // puts acl.Service into the token
		windows.SERVICE_CONFIG_PRESHUTDOWN_INFO: shutdownMillis,
	} {
		err := windows.ChangeServiceConfig2(s.Handle, level, (*byte)(unsafe.Pointer(&value)))
		if err != nil && !errors.Is(err, windows.ERROR_INVALID_LEVEL) { // Wine has no service SIDs
			return err
		}
	}
	const resetSeconds = 600
	return s.SetRecoveryActions([]mgr.RecoveryAction{ // Windows repeats the last action for all later failures.
		{Type: mgr.ServiceRestart, Delay: time.Second},
		{Type: mgr.ServiceRestart, Delay: 2 * time.Second},
		{Type: mgr.ServiceRestart, Delay: 5 * time.Second},
	}, resetSeconds)
}

// optional converts s to a UTF-16 string for the Windows API. It returns nil if s is empty or invalid.
func optional(s string) (p *uint16) {
	if s != "" {
		p, _ = windows.UTF16PtrFromString(s)
	}
	return p
}

// allowServiceLogon grants "Log on as a service", which CreateService does not do. It also tries the password, if there is one,
// because the service manager would reject it only after the running agent has been stopped.
func allowServiceLogon(account, password string) error {
	text, err := acl.Lookup(account)
	if err != nil {
		return err
	}
	sid, _ := windows.StringToSid(text) // Lookup returns a valid one
	right, _ := windows.NewNTUnicodeString("SeServiceLogonRight")
	const createAccount, lookupNames, logonAsService = 0x10, 0x800, 5
	dll := windows.NewLazySystemDLL("advapi32.dll")
	var policy uintptr
	status, _, _ := dll.NewProc("LsaOpenPolicy").Call(0, uintptr(unsafe.Pointer(new(windows.OBJECT_ATTRIBUTES))),
		createAccount|lookupNames, uintptr(unsafe.Pointer(&policy)))
	if status == 0 {
		status, _, _ = dll.NewProc("LsaAddAccountRights").Call(policy, uintptr(unsafe.Pointer(sid)), uintptr(unsafe.Pointer(right)), 1)
		_, _, _ = dll.NewProc("LsaClose").Call(policy)
	}
	if status != 0 {
		return fmt.Errorf("grant the right to log on as a service: %w", windows.NTStatus(status).Errno()) //nolint:gosec // 32 bits
	}
	if password == "" {
		return nil
	}
	domain, name, _ := strings.Cut(acl.Name(text), `\`)
	var token windows.Token
	if ok, _, err := dll.NewProc("LogonUserW").Call(uintptr(unsafe.Pointer(optional(name))), uintptr(unsafe.Pointer(optional(domain))),
		uintptr(unsafe.Pointer(optional(password))), logonAsService, 0, uintptr(unsafe.Pointer(&token))); ok == 0 {
		return err
	}
	_ = token.Close()
	return nil
}

// with calls do if the service exists.
func (w windowsSystem) with(do func(*mgr.Service) error) error {
	s, err := w.manager.OpenService(w.name)
	if err != nil {
		return ignore(err, windows.ERROR_SERVICE_DOES_NOT_EXIST)
	}
	defer s.Close()
	return do(s)
}

func ignore(err, harmless error) error {
	if errors.Is(err, harmless) {
		return nil
	}
	return err
}

func (w windowsSystem) unregister() error {
	return errors.Join(ignore(w.with((*mgr.Service).Delete), windows.ERROR_SERVICE_MARKED_FOR_DELETE),
		ignore(eventlog.Remove(w.name), fs.ErrNotExist))
}

func (w windowsSystem) start(ctx context.Context) error {
	return w.with(func(s *mgr.Service) error {
		if err := ignore(s.Start(), windows.ERROR_SERVICE_ALREADY_RUNNING); err != nil {
			return err
		}
		// Wait until three polls have shown "running", because a failing agent also reports that state for a moment; see status.exited.
		seen := 0
		return poll(ctx, s, func(state svc.State) (bool, error) {
			if state == svc.Stopped {
				return false, errors.New("the agent exited")
			}
			if state == svc.Running {
				seen++
			}
			return seen == 3, nil
		})
	})
}

func (w windowsSystem) stop(ctx context.Context) error {
	return w.with(func(s *mgr.Service) error {
		return poll(ctx, s, func(state svc.State) (bool, error) {
			if state == svc.Stopped || state == svc.StopPending {
				return state == svc.Stopped, nil
			}
			if _, err := s.Control(svc.Stop); errors.Is(err, windows.ERROR_DEPENDENT_SERVICES_RUNNING) {
				return false, err
			}
			return false, nil // any other error means that the service is changing its state, so keep polling
		})
	})
}

func poll(ctx context.Context, s *mgr.Service, check func(svc.State) (done bool, err error)) error {
	ctx, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()
	for {
		status, err := s.Query()
		if err != nil {
			return err
		}
		if done, err := check(status.State); done || err != nil {
			return err
		}
		select {
		case <-time.After(waitPoll):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (windowsSystem) firewall(ctx context.Context, args ...string) error {
	dir, err := windows.GetSystemDirectory()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, filepath.Join(dir, "netsh.exe"), append([]string{"advfirewall", "firewall"}, args...)...)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("netsh: %w: %.200s", err, bytes.TrimSpace(out))
	}
	return nil
}

// editPath changes the machine's PATH without expanding the variables in it, and notifies Explorer so that new windows get it.
func (windowsSystem) editPath(edit func(string) string) error {
	key, err := registry.OpenKey(registry.LOCAL_MACHINE, `SYSTEM\CurrentControlSet\Control\Session Manager\Environment`,
		registry.QUERY_VALUE|registry.SET_VALUE)
	if err != nil {
		return fmt.Errorf("change PATH: %w", err)
	}
	defer key.Close()
	old, _, err := key.GetStringValue("Path")
	if err == nil && edit(old) != old {
		err = key.SetExpandStringValue("Path", edit(old))
		const allWindows, settingChange, skipHung, millis = 0xffff, 0x1a, 2, 1000
		_, _, _ = windows.NewLazySystemDLL("user32.dll").NewProc("SendMessageTimeoutW").Call(allWindows, settingChange, 0,
			uintptr(unsafe.Pointer(optional("Environment"))), skipHung, millis, 0)
	}
	if err != nil {
		return fmt.Errorf("change PATH: %w", err)
	}
	return nil
}
