package supervise

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"
	"unicode/utf16"
	"unsafe"

	"golang.org/x/sys/windows"
)

// group is a job object that contains a program and its children. Windows cannot ask a program without a window or console to exit,
// so terminate kills it.
type group struct {
	cmd *exec.Cmd
	job windows.Handle
}

// resumeProcess takes the place of ResumeThread, for which os/exec keeps no handle.
var resumeProcess = windows.NewLazySystemDLL("ntdll.dll").NewProc("NtResumeProcess")

// startGroup starts cmd in a job. The program is suspended until it has joined, so that all of its children are in the job too.
func startGroup(cmd *exec.Cmd, _ Options) (*group, error) {
	// The program gets its own hidden console, which uses the OEM code page and does not receive the agent's Ctrl-C.
	cmd.SysProcAttr = &syscall.SysProcAttr{CreationFlags: windows.CREATE_SUSPENDED | windows.CREATE_NO_WINDOW}
	if err := wrapBatch(cmd); err != nil {
		return nil, err
	}
	job, err := windows.CreateJobObject(nil, nil)
	if err != nil {
		return nil, err
	}
	g := &group{cmd: cmd, job: job}
	limits := windows.JOBOBJECT_EXTENDED_LIMIT_INFORMATION{}
	// The job's processes are killed when its handle is closed, which also happens if the agent is killed.
	limits.BasicLimitInformation.LimitFlags = windows.JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE
	_, err = windows.SetInformationJobObject(job, windows.JobObjectExtendedLimitInformation,
		uintptr(unsafe.Pointer(&limits)), uint32(unsafe.Sizeof(limits)))
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		g.close()
		return nil, err
	}
	var joined error
	err = cmd.Process.WithHandle(func(h uintptr) {
		if joined = windows.AssignProcessToJobObject(job, windows.Handle(h)); joined != nil {
			return
		}
		if status, _, _ := resumeProcess.Call(h); status != 0 {
			joined = windows.NTStatus(status)
		}
	})
	if err = errors.Join(err, joined); err != nil {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
		g.close()
		return nil, err
	}
	return g, nil
}

func (g *group) wait() error              { return g.cmd.Wait() }
func (g *group) terminate(syscall.Signal) { g.kill() }
func (g *group) kill()                    { _ = windows.TerminateJobObject(g.job, 1) }
func (g *group) alive() bool              { return false } // nothing waits for a job, which ends at once
func (g *group) processes() []Process     { return nil }
func (g *group) close()                   { _ = windows.CloseHandle(g.job) }

// drain waits for the rest of the output, and closes the pipe. The pipe ends with the job, unless a child has escaped it.
func (p *outputPipe) drain() {
	select {
	case <-p.over:
	case <-time.After(killWait):
	}
	_ = p.from.Close() // Closing the pipe stops the goroutine that copies the output.
	<-p.over
}

// outputDecoder returns a function that converts text from the console's code page to UTF-8.
func outputDecoder() func([]byte) []byte {
	const oemCodePage = 1 // CP_OEMCP
	return func(b []byte) []byte {
		wide := make([]uint16, len(b))
		n, err := windows.MultiByteToWideChar(oemCodePage, 0, &b[0], int32(len(b)), &wide[0], int32(len(wide)))
		if err != nil {
			return b
		}
		return []byte(string(utf16.Decode(wide[:n])))
	}
}

// wrapBatch makes cmd start a batch file through cmd.exe. Windows would do that too, but cmd.exe then removes the first and the last
// quote of the line, which breaks a quoted path that is followed by a quoted argument.
func wrapBatch(cmd *exec.Cmd) error {
	if ext := strings.ToLower(filepath.Ext(cmd.Path)); ext != ".cmd" && ext != ".bat" {
		return nil
	}
	if _, err := os.Stat(cmd.Path); err != nil {
		return err
	}
	words := append([]string{filepath.Clean(cmd.Path)}, cmd.Args[1:]...)
	for i, word := range words {
		if word == "" || strings.Contains(word, " ") || i == 0 && strings.ContainsAny(word, "&^(),;=") {
			words[i] = `"` + word + `"`
		}
	}
	system, err := windows.GetSystemDirectory()
	cmd.Path = filepath.Join(system, "cmd.exe")
	cmd.SysProcAttr.CmdLine = fmt.Sprintf(`cmd.exe /s /c "%s"`, strings.Join(words, " "))
	return err
}
