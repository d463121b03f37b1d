//go:build !windows

package probe

import "github.com/ushercluster/usher/agent/admin/doctor"

func windowsService() *doctor.Unit { return nil }
