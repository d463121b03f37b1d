package door

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"reflect"
	"runtime"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/wire/wiretest"
)

// streamConn is an HTTP/2 client that can send invalid requests. It sends one request at a time.
type streamConn struct {
	net.Conn
	frames *http2.Framer
	fields *hpack.Encoder
	block  bytes.Buffer
	last   uint32
}

// errRefused means that the door reset the stream or closed the connection because the request was malformed.
var errRefused = errors.New("refused without an answer")

func dialStreams(tb testing.TB, p *doorPair, at int, config *tls.Config) *streamConn {
	tb.Helper()
	config = config.Clone()
	config.NextProtos = []string{"h2"}
	conn := tls.Client(p.dial(tb, at), config)
	tb.Cleanup(func() { _ = conn.Close() })
	c := &streamConn{Conn: conn, frames: http2.NewFramer(conn, conn)}
	c.frames.ReadMetaHeaders = hpack.NewDecoder(4096, nil)
	c.fields = hpack.NewEncoder(&c.block)
	_, _ = io.WriteString(conn, http2.ClientPreface)
	testkit.OK(tb, c.frames.WriteSettings())
	return c
}

// ask sends a request and returns the status and headers of the response, or errRefused.
func (c *streamConn) ask(s wiretest.Stream) (int, *http2.MetaHeadersFrame, error) {
	if c.last++; c.last%2 == 0 {
		c.last++
	}
	if err := c.send(s); err != nil {
		return 0, nil, fmt.Errorf("%w: %w", errRefused, err)
	}
	status, head := 0, (*http2.MetaHeadersFrame)(nil)
	for {
		f, err := c.frames.ReadFrame()
		switch {
		case errors.Is(err, io.EOF):
			return 0, nil, errRefused
		case err != nil:
			return 0, nil, err
		case f.Header().StreamID != c.last:
			if _, ok := f.(*http2.GoAwayFrame); ok {
				return 0, nil, errRefused
			}
			continue
		}
		switch f := f.(type) {
		case *http2.MetaHeadersFrame:
			if n, _ := strconv.Atoi(f.PseudoValue("status")); n >= 200 {
				status, head = n, f
			}
			if f.StreamEnded() {
				return status, head, nil
			}
		case *http2.DataFrame:
			if f.StreamEnded() {
				return status, head, nil
			}
		case *http2.RSTStreamFrame:
			if status == 0 {
				return 0, nil, errRefused
			}
			return status, head, nil // the door does not want the rest of the body
		}
	}
}

func (c *streamConn) send(s wiretest.Stream) error {
	c.block.Reset()
	for _, f := range s.Head {
		_ = c.fields.WriteField(hpack.HeaderField{Name: f.Name, Value: f.Value})
	}
	b := c.block.Bytes()
	n := min(len(b), 16<<10)
	err := c.frames.WriteHeaders(http2.HeadersFrameParam{
		StreamID: c.last, BlockFragment: b[:n], EndHeaders: n == len(b), EndStream: len(s.Body) == 0,
	})
	for b = b[n:]; len(b) > 0 && err == nil; b = b[n:] {
		n = min(len(b), 16<<10)
		err = c.frames.WriteContinuation(c.last, n == len(b), b[:n])
	}
	for b = s.Body; len(b) > 0 && err == nil; b = b[n:] {
		n = min(len(b), 16<<10)
		err = c.frames.WriteData(c.last, n == len(b), b[:n])
	}
	return err
}

// get is a request without a body.
func get(target string, fields ...wiretest.Field) wiretest.Stream {
	return wiretest.Stream{Head: append([]wiretest.Field{
		{Name: ":method", Value: "GET"}, {Name: ":scheme", Value: "https"}, {Name: ":authority", Value: "app"},
		{Name: ":path", Value: target},
	}, fields...)}
}

// http2Port is where the doors of a cluster serve HTTP/2. It omits TLS, which would only slow down the tests.
const http2Port = ":81"

// serveHTTP2 serves HTTP/2 on l until the door closes.
func serveHTTP2(d *Door, l net.Listener) {
	server := d.newHTTP2Server()
	go func() {
		<-d.life.ctx.Done()
		_ = l.Close()
		server.Close()
	}()
	for {
		nc, err := l.Accept()
		if err != nil {
			return
		}
		if c := (&clientConn{Conn: nc}); d.acceptCleartext(c) {
			server.Serve(c)
		}
	}
}

// bothProtocols is a transport that uses HTTP/1.1 for WebSockets and HTTP/2 otherwise.
type bothProtocols struct{ one, two *http.Transport }

func (s *testCluster) bothProtocols() bothProtocols {
	b := bothProtocols{
		&http.Transport{DialContext: s.users.DialContext}, &http.Transport{DisableCompression: true, Protocols: new(http.Protocols)},
	}
	b.two.Protocols.SetUnencryptedHTTP2(true)
	b.two.DialContext = func(ctx context.Context, network, address string) (net.Conn, error) {
		return s.users.DialContext(ctx, network, strings.TrimSuffix(address, ":80")+http2Port)
	}
	return b
}

// RoundTrip implements http.RoundTripper.
func (b bothProtocols) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.Header["Upgrade"] != nil {
		return b.one.RoundTrip(r)
	}
	return b.two.RoundTrip(r)
}

// CloseIdleConnections is for http.Client.
func (b bothProtocols) CloseIdleConnections() {
	b.one.CloseIdleConnections()
	b.two.CloseIdleConnections()
}

// TestOverHTTP2 reruns the tests of sessions, applications, sign-in, grants and headers with HTTP/2 browsers. The harness switches
// to HTTP/2 when it finds this test's name in t.Name.
func TestOverHTTP2(t *testing.T) {
	testtier.Cluster(t, "it repeats many other tests")
	// These tests simulate hours or send many requests. Without the slow tier, they run over HTTP/1.1 only.
	long := []func(*testing.T){
		TestApplicationsHaveSeparateEnginesCookiesAndHeaders, TestDisallowedUserIsSignedOutOfSecondaryHost,
		TestGroupChangesReachSecondaryHosts, TestGroupGrantsApplyAtEveryDoor, TestOnlyPageLoadsAreRecheckedWithProvider,
		TestRecheckLooksUpUserWithoutPassword, TestSecondaryHostRechecksWithTheProvider, TestSecondaryHostUsesSignInHostsPasswordForm,
		TestSessionEndsAtIdleTimeoutAndMaxLife, TestSignedInRequestsAllocateNothing,
	}
	runAgain(t, testtier.Size(nil, long)...)
	runAgain(t,
		TestAnotherBrowsersCallbackDoesNotSignIn, TestAnotherUserGetsAnotherSession, TestApplicationsHaveOwnMethodAndRateLimits,
		TestClientKeyGetsOneSessionPerApplication, TestClientKeyKeepsSessionWithoutCookies, TestClosedSessionIsNotRevivedByItsCookie,
		TestContinueIsNotSentInsideAResponse, TestCookieOfAnotherApplicationOpensNewSession, TestCrossSiteCookieKeepsTheSession,
		TestDocumentCookiesAreBounded, TestDocumentCookiesDoNotEvictTheApplicationsCookie, TestDocumentTabsKeepSeparateEngineCookies,
		TestDoorIsNotReadyWithoutKeysOrDirectory, TestDrainingNodeKeepsSessionsButGetsNoNewOnes, TestEachDocumentHasItsOwnStickySession,
		TestEngineCookieDoesNotReachAnotherDocument, TestEngineCookiesOfEndedSessionsAreDeleted, TestEnginesCannotSetSignInCookies,
		TestEnginesGetSignedInUserInHeader, TestPlacementExplanationNamesApplicationAndAllowsOnlyItsEngines,
		TestFailedRecheckAlsoSignsOutScripts, TestFailingSignInStopsAfterThreeTries, TestForwardAuthGroupsDecideGrantsAndPortal,
		TestForwardAuthIsCalledForEveryRequest, TestForwardAuthOutageRefusesAllRequests, TestForwardedHostCannotRedirectTheSignIn,
		TestFullEnginesRefuseOnlyNewSessions, TestGrantsAffectOnlyTheirOwnApplication, TestHSTSIncludesSubdomainsOnEveryResponse,
		TestIdentifiedUserKeepsTheirAnonymousSession, TestIdentityHeadersAreRemovedFromTrailers, TestInvalidCodesCauseFewProviderCalls,
		TestInvalidCookieOpensNewSession, TestBrowserThatLosesCookiesGetsErrorPageInsteadOfRedirectLoop,
		TestMaintenancePageReplacesOnlyItsApplication, TestMissingSignInHostShowsErrorPage, TestNewSessionsAreSpreadEvenly,
		TestNewSignInDoesNotReviveSignedOutSessions, TestNoURLSpellingBypassesGrants, TestOneSignInCoversAllHosts,
		TestOnlyAllowedMethodsReachEngines, TestOnlyCompressibleResponsesAreGzippedOnce, TestOnlyForwardAuthServiceCanNameUsers,
		TestOnlySameOriginRequestCanEndTheSession, TestOnlyTopLevelPagesRedirectToProvider, TestOverlongTargetIsRefusedWith414,
		TestHangingEngineTimesOutAfterItsApplicationsTimeout, TestPagesOfOtherApplicationsCannotOpenWebSockets,
		TestPasswordFormRejectsForgedSubmissions, TestPasswordFormSignsInAcrossDoors, TestPasswordGuessesCannotLockTheAccount,
		TestPathPrefixRoutesToItsApplication, TestPlacementRulesReceiveTheUserName, TestPlantedSignInCookiesAreIgnored,
		TestPortalFormsAcceptOnlySameOriginPosts, TestPortalIsServedAtItsConfiguredPaths, TestPortalListsExactlyTheDocumentsThatOpen,
		TestUserOutsideAllowedGroupsIsRefusedDespiteProviderAccount, TestProviderOutageShowsPageThatNamesIt,
		TestProviderResponseIsValidOnlyOnce, TestPublicKeysAreServedOnlyIfConfigured, TestRateLimitAppliesPerUserAndDoor,
		TestRedirectsAndCookiesLoseTheEnginesAddress, TestReservationsCountTowardLimitAndExpire,
		TestRestartedOwnerAdoptsSessionFromCookie, TestRestartedOwnerKeepsUsersSessionsApart, TestRestoredTabsShareOneSignIn,
		TestCookieWithRetiredKeyGets401AndWithNewerKeyGets503, TestReusedSignInResponseYieldsSameSignIn, TestRuleAffectsOnlyNewSessions,
		TestRuleThatExcludesAllEnginesIsNamed, TestRunningRequestKeepsSessionFromIdling, TestSeatIsRequestedWhenSessionOpensOrMoves,
		TestSeatRefusalShowsTheLicensesMessage, TestSessionIsStickyAcrossDoors, TestSessionSurvivesAnyForwardedProtoValue,
		TestSessionsAreSpreadEvenIfQueriesTimeOut, TestSignInCanFinishAtAnotherDoor, TestSignInCookieIsBoundToHostAndProvider,
		TestSignInCookieIsValidOnlyOnItsHost, TestSignInHostDoesNotBypassApplicationsOwnSignIn,
		TestSignInHostRedirectsOnlyToConfiguredHosts, TestSignInNeverRedirectsToAnotherHost, TestSignInResponseIsBoundToItsBrowser,
		TestSignInsWithSameClientKeyHaveSeparateSessions, TestSignOutEndsAllCookiesSessionsAndStreams,
		TestSignOutNeedsSameOriginAndIsRetried, TestSignOutOnOneHostAppliesToAllHosts, TestSignedInResponsesArePrivate,
		TestSigningInAsAnotherUserSignsOutTheFirst, TestSigningInStartsANewSession, TestStatusNamesTheApplicationThatIsFull,
		TestStreamsEndWhenTheirGrantIsRemoved, TestTokenIsVerifiedOncePerConnection, TestTruncatedResponseDoesNotLookComplete,
		TestFiguresAgreeWithWhatTheClientSaw,
		TestTrustedProxysForwardedHostSelectsApplication, TestUserHeaderIsAcceptedOnlyFromTrustedProxy,
		TestUsersNamedByHeaderHaveNoGroups, TestUsersSeeAndEndOnlyTheirOwnSessions, TestWebSocketHandshakeTagsEngineCookies,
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
