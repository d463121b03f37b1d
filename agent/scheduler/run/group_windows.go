package run

import (
	"errors"
	"os"
	"os/exec"
	"time"
	"unsafe"

	"golang.org/x/sys/windows"
)

// group is a job object that contains a program and its children. Windows cannot ask a program without a window or console to exit,
// so terminate kills it.
type group struct {
	cmd *exec.Cmd
	job windows.Handle
}

// startGroup starts cmd and puts it into a job. A child that the program starts before that, within
// microseconds of its own start, is not in the job and outlives it.
func startGroup(cmd *exec.Cmd) (*group, error) {
	job, err := windows.CreateJobObject(nil, nil)
	if err != nil {
		return nil, err
	}
	g := &group{cmd: cmd, job: job}
	limits := windows.JOBOBJECT_EXTENDED_LIMIT_INFORMATION{}
	limits.BasicLimitInformation.LimitFlags = windows.JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE // also when the agent is killed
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
	err = cmd.Process.WithHandle(func(h uintptr) { joined = windows.AssignProcessToJobObject(job, windows.Handle(h)) })
	if err = errors.Join(err, joined); err != nil {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
		g.close()
		return nil, err
	}
	return g, nil
}

func (g *group) wait() error { return g.cmd.Wait() }
func (g *group) terminate()  { g.kill() }
func (g *group) kill()       { _ = windows.TerminateJobObject(g.job, 1) }
func (g *group) alive() bool { return false } // called only after the job has been terminated
func (g *group) close()      { _ = windows.CloseHandle(g.job) }

func workDir() string { return os.TempDir() }

func systemEnv() []string {
	root := os.Getenv("SystemRoot")
	return []string{"PATH=" + root + `\System32;` + root, "TEMP=" + os.TempDir(), "TMP=" + os.TempDir()}
}

// drain waits for the rest of the output, and closes the pipe. The pipe ends with the job, unless a child has escaped it.
func (p *outputPipe) drain() {
	select {
	case <-p.over:
	case <-time.After(killWait):
	}
	_ = p.from.Close() // ends the copying
	<-p.over
}
