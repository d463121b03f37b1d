package door

import (
	"reflect"
	"runtime"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/base/testtier"
)

// TestOverHTTP2 reruns the tests of sessions, applications, sign-in, grants and headers with HTTP/2 browsers. The harness detects
// this from the test's name.
func TestOverHTTP2(t *testing.T) {
	// These tests simulate hours or send many requests. The default tier runs them over HTTP/1.1 only.
	long := []func(*testing.T){
		TestFormOfAnotherHost, TestGroupsAtOtherHosts, TestGroupsOfAPass, TestIdleAndLife, TestLookAgain, TestRecheck,
		TestRecheckAtOtherHosts, TestRefusedAtOtherHosts, TestSignedInFastPath, TestTwoApplications,
	}
	runAgain(t, testtier.Size(nil, long)...)
	runAgain(t,
		TestAccountsThatNobodyAllowed, TestAdmission, TestAnotherUserGetsAnotherSession, TestAnswerOfAnotherBrowser,
		TestAnswerTakenTwice, TestAnswersGoToThisSiteAlone, TestApplicationWithItsOwnSignIn, TestBackToThisHost, TestBusyIsNotIdle,
		TestClientKey, TestClientKeyAtTwoApplications, TestCloseSession, TestClosedApplication, TestCompression, TestCookieOfAnotherApplication,
		TestCookiesAtTheDoor, TestCookiesOfDeadSessionsAreCleared, TestCookiesOfOtherSessionsAreHeldBack,
		TestDocumentCookiesAreBounded, TestDocumentScope, TestDocumentScopeOfAnApplication, TestDraining, TestEngineFull,
		TestEnginesLearnOfSignIns, TestEnginesSetNoPass, TestExplainNamesTheApplication, TestFormsOfThePortal,
		TestForwardedHostIsAHost, TestGrantsOfOneApplication, TestGuardsOfApplications, TestHSTSSubdomains, TestHostBehindProxy,
		TestIdentityInTrailers, TestKeysOfPasses, TestLeave, TestMadeUpCodes, TestMaintenance, TestMethods, TestNoHostIsAsked,
		TestNoLongerAllowed, TestNoSeatSaysWhy, TestNobodyAnswersInTime, TestNobodyBecomesSomebody, TestNotReady,
		TestOpenOnesEndWithTheirGrant, TestOtherHostsWithoutCookies, TestOwnerRestartAdopts, TestPassAtOneHost,
		TestPassOfAnotherHost, TestPlantedLogin, TestPlantedPass, TestPortalShowsWhatOpens, TestPrefix, TestProviderDown, TestPublicKeys,
		TestRateLimit, TestRedirectsToTheEngine, TestRequestsFromOtherSites, TestReservations,
		TestRestartKeepsUsersApart, TestResultUsedTwice, TestRuleBindsNewSessions, TestRuleLeavesNone, TestRulesSeeTheUser,
		TestServiceAloneNamesUsers, TestServiceAway, TestServiceDecides, TestGroupsOfAService,
		TestSessionBehindTLS, TestSessionsOfSignIns, TestSharedCachesKeepNothing, TestSignInAsSomebodyElse, TestSignInAtOtherHosts,
		TestSignInAtTheDoor, TestSignOut, TestSignOutOfAllHosts, TestSignOutPages, TestSignOutWithClientKeys,
		TestSignedOutAndInAgain, TestSpellings, TestSpread, TestStickyAcrossDoors, TestTabsKeepTheirEnginesSessions,
		TestTabsOfANewBrowser, TestThreeTries, TestTimeLimitOfAnApplication, TestTokensAreCheckedOnce, TestUserOfAProxy,
		TestUsersEndTheirSessions, TestUsersOfAHeader, TestWebSocketCookies, TestWebSocketsFromAnotherApplication,
		TestWhereThePortalIs, TestWhoIsAskedToSignIn,
		TestPasswordForm, TestForgedForm, TestGuesses,
		TestAnswerCutShort, TestNoContinueInsideAnAnswer, TestTargetTooLong,
	)
}

// runAgain runs tests as subtests under their own names.
func runAgain(t *testing.T, tests ...func(*testing.T)) {
	t.Helper()
	for _, test := range tests {
		name := runtime.FuncForPC(reflect.ValueOf(test).Pointer()).Name()
		t.Run(name[strings.LastIndexByte(name, '.')+1:], test)
	}
}
