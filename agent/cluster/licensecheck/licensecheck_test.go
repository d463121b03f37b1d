package licensecheck

import (
	"fmt"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/fsm"
)

func TestDuplicateLicenseIsReportedOnlyIfNew(t *testing.T) {
	now := time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)
	rome := pki.ClusterClaim{Cluster: "c", Name: "rome", Created: 7, Authority: []byte{1}}
	seen := func(ago time.Duration) *fsm.LicenseTwin {
		return &fsm.LicenseTwin{Cluster: "c", Name: "rome", Born: 7, Authority: []byte{1}, Last: fsm.StampOf(now.Add(-ago))}
	}
	renamed, otherCA := seen(0), seen(0)
	renamed.Name, otherCA.Authority = "paris", []byte{2}
	reported := &fsm.ReportTwin{Cluster: "c", Name: "rome", Born: 7, Authority: []byte{1}}
	gone := *reported
	gone.Gone = true
	for name, c := range map[string]struct {
		known *fsm.LicenseTwin
		v     pki.Verdict
		want  *fsm.ReportTwin
	}{
		"for the first time":      {nil, pki.LicenseProved, reported},
		"again":                   {seen(proofRepeat - 1), pki.LicenseProved, nil},
		"again after a while":     {seen(proofRepeat), pki.LicenseProved, reported},
		"under a new name":        {renamed, pki.LicenseProved, reported},
		"with a new CA":           {otherCA, pki.LicenseProved, reported},
		"gone":                    {seen(0), pki.LicenseGone, &gone},
		"gone already":            {nil, pki.LicenseGone, nil},
		"not proved":              {nil, pki.LicenseUnproved, nil},
		"not proved where it was": {seen(proofRepeat), pki.LicenseUnproved, nil},
	} {
		if diff := cmp.Diff(c.want, duplicateReport(c.known, rome, c.v, now)); diff != "" {
			t.Errorf("%s: duplicateReport (-want +got):\n%s", name, diff)
		}
	}
}

func TestUnprovedClaimToSameLicenseIsLoggedOncePerHour(t *testing.T) {
	var c claimLog
	now := time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)
	logged := 0
	for range 2 {
		for i := range 2 * maxClaims {
			if c.shouldLog(fmt.Sprint(i), now) {
				logged++
			}
		}
	}
	if logged != maxClaims {
		t.Errorf("%d claims were logged, want %d", logged, maxClaims)
	}
	if c.shouldLog("0", now.Add(claimRepeat-1)) || !c.shouldLog("0", now.Add(claimRepeat)) {
		t.Error("shouldLog of a repeated claim is wrong, want false within an hour and true after it")
	}
}

func TestLicenseComparisonSkipsOwnAndDuplicateAddresses(t *testing.T) {
	d := &Checker{Advertise: "10.0.0.1:14747", Join: []string{"10.0.0.1", "10.0.0.7", "other.example"}}
	got := d.addressesToCompare(fsm.New(fsm.Options{}).View(), []string{"10.0.0.7:14747", "10.0.0.8:1"})
	if diff := cmp.Diff([]string{"10.0.0.7:14747", "10.0.0.8:1", "other.example:14747"}, got); diff != "" {
		t.Errorf("addressesToCompare (-want +got):\n%s", diff)
	}
}
