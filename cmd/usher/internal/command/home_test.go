package command

import (
	"errors"
	"io/fs"
	"testing"

	"github.com/ushercluster/usher/agent/node/config"
)

func TestUntrustedProgramDataDirectoryIsNotUsed(t *testing.T) {
	for problem, code := range map[error]int{fs.ErrPermission: ExitDenied, errors.New("it belongs to a user"): ExitPermanent} {
		p := &Program{DefaultConfig: t.TempDir()}
		p.useHome(t.TempDir(), problem)
		if p.InstalledConfig() != "" || p.Explain(p.CheckHome(nil)).Code != code {
			t.Errorf("after useHome with %v: InstalledConfig() = %q, CheckHome() = %v; want no file and exit %d",
				problem, p.InstalledConfig(), p.CheckHome(nil), code)
		}
		if err := p.CheckHome(config.Origins{"data_dir": "--data-dir"}); err != nil {
			t.Errorf("CheckHome with --data-dir = %v, want nil", err)
		}
	}
}
