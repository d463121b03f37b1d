package process

import (
	"os"
	"runtime"

	"github.com/shirou/gopsutil/v4/cpu"
)

// Local returns the System of this machine.
func Local() System {
	cpus, _ := cpu.Counts(true) // NumCPU alone would apply the agent's own affinity to the engine
	return ProcFS{Root: os.DirFS("/"), Self: os.Getpid(), CPUs: max(cpus, runtime.NumCPU())}
}
