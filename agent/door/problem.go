package door

import (
	"net/http"
	"time"

	"github.com/ushercluster/usher/agent/wire/http1"
)

// problem is an error response that the door generates. Code is stable and appears in X-Usher-Error and in the metrics. Title is
// the message for users.
type problem struct {
	Status int
	Code   string
	Title  string
	retry  time.Duration // Retry-After; 0 for none
	own    bool          // Title was written by the administrator, and its first line is the heading

	methods []string // with 405: the allowed methods; empty for all that the door forwards
	allow   string   // the allowed methods as an Allow header

	heading string // "" for the HTTP status text
	links   []link // shown below the text
}

// The fixed error responses. They reveal no nodes, addresses or internal errors.
var (
	problemMethod           = &problem{Status: http.StatusMethodNotAllowed, Code: "method", Title: "This request method is not allowed."}
	problemTarget           = &problem{Status: http.StatusRequestURITooLong, Code: "target_too_long", Title: "The URL is longer than 32 KiB."}
	problemHead             = &problem{Status: http.StatusBadRequest, Code: "bad_head", Title: "The request is not valid HTTP/1.1."}
	problemFields           = &problem{Status: http.StatusRequestHeaderFieldsTooLarge, Code: "too_many_fields", Title: "The request has more than 200 headers or more than 60 KiB of headers."}
	problemMisdirected      = &problem{Status: http.StatusMisdirectedRequest, Code: "misdirected", Title: "This host requires a separate HTTP/1.1 connection (door.http2)."}
	problemNotFound         = &problem{Status: http.StatusNotFound, Code: "not_found", Title: "This page does not exist."}
	problemToken            = &problem{Status: http.StatusUnauthorized, Code: "bad_token", Title: "Your sign-in is invalid or has expired. Please sign in again."}
	problemHandshake        = &problem{Status: http.StatusBadRequest, Code: "bad_handshake", Title: "The WebSocket handshake is invalid."}
	problemVersion          = &problem{Status: http.StatusUpgradeRequired, Code: "websocket_version", Title: "Only WebSocket version 13 is supported."}
	problemTooLarge         = &problem{Status: http.StatusRequestEntityTooLarge, Code: "body_too_large", Title: "The request body is larger than allowed."}
	problemBodyStalled      = &problem{Status: http.StatusRequestTimeout, Code: "body_stalled", Title: "The request body did not arrive in time (door.body_idle_timeout)."}
	problemSeat             = &problem{Status: http.StatusPaymentRequired, Code: "no_seat", Title: "No license seat is available for this session."}
	problemTooManyOfAddress = &problem{Status: http.StatusTooManyRequests, Code: "too_many_requests_of_address", Title: "Too many requests from your address are in progress.", retry: 5 * time.Second}
	problemCrossSite        = &problem{Status: http.StatusForbidden, Code: "cross_site", Title: "This action must be started from the application's own page."}
	problemOrigin           = &problem{Status: http.StatusForbidden, Code: "cross_site", Title: "A page of another site opened this WebSocket. Its host is not in door.websocket_origins."}

	problemTwoWays = &problem{
		Status: http.StatusBadRequest, Code: "two_ways", heading: "Ambiguous URL",
		Title: "This URL or a document name in it is ambiguous. Remove any double or encoded slashes, dot segments, semicolons and " +
			"double encoding.",
	}

	problemSignIn      = &problem{Status: http.StatusUnauthorized, Code: "sign_in", heading: "Please sign in", Title: "You need to sign in to access this page."}
	problemSignInFrame = &problem{
		Status: http.StatusUnauthorized, Code: "sign_in", heading: "Please sign in", Title: "You need to sign in to see this content.",
		links: []link{{Text: "Sign in", Window: "_top"}},
	}
	problemSignInForm = &problem{
		Status: http.StatusUnauthorized, Code: "sign_in", heading: "Please sign in", Title: "Your sign-in has expired, so your data was not submitted. Sign in from a new tab, then reload this page to resubmit.",
		links: []link{{Text: "Sign in from a new tab", To: "/", Window: "_blank"}},
	}
	problemNoLogin = &problem{
		Status: http.StatusBadRequest, Code: "sign_in_answer", heading: "Invalid sign-in link", Title: "This sign-in link is invalid or has expired.",
		links: []link{{Text: "Go to the start page", To: "/"}},
	}
	problemNoCookies = &problem{
		Status: http.StatusForbidden, Code: "sign_in_cookies", heading: "Sign-in failed",
		Title: "Your browser did not save your sign-in after three attempts. Allow cookies for this site and check your computer's clock.",
		links: []link{{Text: "Try again", To: "/"}},
	}
	problemNoHost = &problem{
		Status: http.StatusForbidden, Code: "sign_in_host", heading: "Cannot sign in to that address",
		Title: "The address does not use HTTPS or no longer belongs to this site. Contact your administrator, who can run usher " +
			"provider test for details.",
	}
	problemRefused = &problem{
		Status: http.StatusForbidden, Code: "sign_in_refused", heading: "You are not signed in", Title: "The identity provider did not sign you in.", links: []link{{Text: "Try again", To: "/"}},
	}
	problemTicket = &problem{Status: http.StatusForbidden, Code: "sign_in_ticket", heading: "You are not signed in", Title: "Your computer's Kerberos ticket was not accepted."}

	problemNotAllowed = &problem{
		Status: http.StatusForbidden, Code: "sign_in_not_allowed", heading: "Access denied", Title: "Your account is not allowed to use this site. Contact your administrator.",
	}
	problemFailedLogins = &problem{
		Status: http.StatusTooManyRequests, Code: "too_many_requests_of_address", heading: "Sign-in is temporarily unavailable",
		Title: "Too many sign-ins from your address have failed. Please try again in a minute.", retry: 30 * time.Second,
	}

	problemPassKey           = &problem{Status: http.StatusServiceUnavailable, Code: "sign_in_key", Title: "Your sign-in cannot be verified yet. Please try again.", retry: 1 * time.Second}
	problemNoProvider        = &problem{Status: http.StatusServiceUnavailable, Code: "sign_in_unset", Title: "Sign-in is not set up yet: this site has no identity provider (sign_in.provider, sign_in.url).", retry: 30 * time.Second}
	problemNotReady          = &problem{Status: http.StatusServiceUnavailable, Code: "not_ready", Title: "The cluster is starting. Please try again.", retry: 2 * time.Second}
	problemNoEngine          = &problem{Status: http.StatusServiceUnavailable, Code: "no_engine", Title: "No engine is available for a new session. Please try again.", retry: 5 * time.Second}
	problemEngineUnreachable = &problem{Status: http.StatusServiceUnavailable, Code: "engine_unreachable", Title: "The engine is not accepting connections. Please try again.", retry: 2 * time.Second}
	problemOwnerUnreachable  = &problem{Status: http.StatusServiceUnavailable, Code: "owner_unreachable", Title: "The machine that hosts your session is unreachable. Please try again.", retry: 1 * time.Second}
	problemNoQuorum          = &problem{Status: http.StatusServiceUnavailable, Code: "no_quorum"}
	problemTooManyRequests   = &problem{Status: http.StatusServiceUnavailable, Code: "too_many_requests", Title: "Too many requests are in progress. Please try again.", retry: 5 * time.Second}
	problemConnectionLost    = &problem{Status: http.StatusBadGateway, Code: "connection_lost", Title: "The connection to the engine was lost before it responded.", retry: 1 * time.Second}
	problemBadAnswer         = &problem{Status: http.StatusBadGateway, Code: "bad_answer", Title: "The engine's response was not valid HTTP."}
	problemTimeout           = &problem{Status: http.StatusGatewayTimeout, Code: "engine_timeout", Title: "The engine did not respond in time (door.head_timeout)."}
	problemInternal          = &problem{Status: http.StatusInternalServerError, Code: "internal", Title: "An internal error occurred."}
)

// bodyStalled is the http1.Error reason with which the fast path requests problemBodyStalled.
const bodyStalled = "the body made no progress"

// problemOf returns the error page for a malformed request. The reason is a constant phrase that contains no request data.
func problemOf(bad *http1.Error) *problem {
	of := *problemHead
	switch bad.Status {
	case http.StatusMethodNotAllowed:
		return problemMethod
	case http.StatusRequestURITooLong:
		return problemTarget
	case http.StatusRequestHeaderFieldsTooLarge:
		of = *problemFields
	case http.StatusRequestTimeout:
		if bad.Reason == bodyStalled {
			return problemBodyStalled
		}
		of.Code = "head_stalled"
	}
	of.Status = bad.Status
	of.Title = "The request is invalid: " + bad.Reason + "."
	return &of
}

// problemNoRule returns the error page for a rule that excludes all engines. It names the rule, so that its author can be
// contacted.
func problemNoRule(by string) *problem {
	return &problem{
		Status: http.StatusServiceUnavailable, Code: "no_engine_allowed",
		Title: "The rule " + by + " excludes all engines for this request.", retry: 30 * time.Second,
	}
}

// problemDead returns the error page shown while a dead engine is given time to restart.
func problemDead(left time.Duration) *problem {
	return &problem{
		Status: http.StatusServiceUnavailable, Code: "engine_dead",
		Title: "The engine has stopped and may be restarting. Please try again in a moment.", retry: max(left, time.Second),
	}
}
