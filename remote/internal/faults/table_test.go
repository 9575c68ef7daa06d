//go:build unix

package faults

import (
	"net/http"
	"time"
)

// A row is a fault, with what the worker must do about it. Beside the row's own checks, these hold in all rows:
//
//   - No job runs twice at once, and none runs again after a handler has completed it.
//   - Each job ends in the store, and only after a handler has completed it or the test has cancelled it.
//   - No handler is stopped, unless the row gives a reason.
//   - Each trap of the proxy has caught a call.
//   - No worker ends by itself, and each ends with the status 0 after SIGTERM.
type row struct {
	name string
	play func(*trial)
	tags tag
}

// A tag says in which cells a row runs. Without any, the short form has it on HTTP/1.1 and SQLite, and the full form everywhere.
type tag int

const (
	alsoHTTP2     tag = 1 << iota // in the short form too
	onlyHTTP2                     // in any form
	onlyFull                      // not in the short form
	eachDatabase                  // with the Go worker without a form, and in make thorough on all databases
	overGRPC                      // with gRPC, also outside of the full form, unless the row has onlyFull
	needsBalancer                 // it has no use for a database other than SQLite, and passes gRPC on only with overGRPC
	notInGo                       // where no handler can hold up its worker

	withHAProxy = needsBalancer | overGRPC | onlyFull // only make thorough installs HAProxy
)

var (
	lost = mishap{losesReply: true}
	// slow is later than a worker trusts a message, and than a server waits for a worker that has gone.
	slow = mishap{delay: 6 * time.Second}
	// late is too late for the first message of a stream, and so early that a worker still waits for it.
	late = mishap{delay: 3500 * time.Millisecond}
)

// The table has the longest rows first, so that they start first.
var table = []row{
	{"server_is_off_behind_proxy_pass", switchedOffServer(behindNginx(proxyPass)), needsBalancer},
	{"server_is_off_behind_grpc_pass", switchedOffServer(behindNginx(grpcPass)), needsBalancer | onlyHTTP2 | overGRPC | onlyFull},
	{"server_is_frozen_behind_haproxy", frozenServer(behindHAProxy), withHAProxy},
	{"server_is_off_behind_haproxy", switchedOffServer(behindHAProxy), withHAProxy},
	{"rolling_restart_behind_haproxy", rollingRestartBehindHAProxy, withHAProxy},
	{"health_checks_fail_behind_haproxy", failedHealthChecks, withHAProxy},
	{"claim_is_abandoned_behind_haproxy", abandonedClaim, withHAProxy},
	{"rolling_restart_behind_proxy_pass", rollingRestart(proxyPass), needsBalancer | alsoHTTP2},
	{"rolling_restart_behind_grpc_pass", rollingRestart(grpcPass), needsBalancer | onlyHTTP2 | overGRPC},
	{"nginx_retires_a_connection", retiredConnection, needsBalancer | onlyHTTP2 | onlyFull},
	{"worker_moves_between_servers", movedWorker, eachDatabase | overGRPC},

	{"network_goes_silent", silentNetwork, alsoHTTP2},
	{"connections_go_silent", silentConnections, alsoHTTP2},

	{"handler_outlasts_its_lease", longHandler, 0},
	{"handler_hangs_past_its_timeout", hungHandler, 0},
	{"worker_pauses_within_its_lease", pausedWorker, alsoHTTP2 | notInGo},
	{"renewals_fail", failedRenewals, 0},
	{"worker_is_frozen_past_its_lease", frozenWorker, 0},

	{"slow_reply_to_capabilities_and_settlements", atSeveral(slow, capabilities, complete, fail, release), 0},
	{"lost_reply_to_each_call", atSeveral(lost, allCalls...), 0},
	{"proxy_invents_401", inventedStatus(http.StatusUnauthorized), 0},
	{"proxy_invents_404", inventedStatus(http.StatusNotFound), 0},
	{"proxy_invents_502", inventedStatus(http.StatusBadGateway), onlyFull},
	{"proxy_invents_200", inventedStatus(http.StatusOK), 0},

	// The short form has most of these only in the rows above, which need fewer processes.
	{"slow_reply_to_capabilities", atCapabilities(slow), onlyFull},
	{"slow_reply_to_attend", atAttend(slow), onlyFull},
	{"late_reply_to_attend", atAttend(late), 0},
	{"slow_reply_to_next_attend", slowNextAttend, 0},
	{"slow_reply_to_claim", atClaim(slow), onlyFull},
	{"reply_to_claim_outlasts_the_lease", claimPastLease, 0},
	{"slow_reply_to_list_leases", atListLeases(slow), 0},
	{"slow_reply_to_renew", atRenew(slow), 0},
	{"slow_reply_to_complete", atSettlement(complete, slow), onlyFull},
	{"slow_reply_to_fail", atSettlement(fail, slow), onlyFull},
	{"slow_reply_to_release", atSettlement(release, slow), onlyFull},

	{"lost_reply_to_capabilities", atCapabilities(lost), onlyFull},
	{"lost_reply_to_attend", atAttend(lost), onlyFull},
	{"lost_reply_to_next_attend", lostNextAttend, 0},
	{"lost_reply_to_claim", atClaim(lost), onlyFull},
	{"lost_reply_to_list_leases", atListLeases(lost), onlyFull},
	{"lost_reply_to_renew", atRenew(lost), onlyFull},
	{"lost_reply_to_complete", atSettlement(complete, lost), onlyFull},
	{"lost_reply_to_fail", atSettlement(fail, lost), onlyFull},
	{"lost_reply_to_release", atSettlement(release, lost), onlyFull},

	{"server_is_killed", killedServer, 0},
	{"server_gets_sigterm", stoppedServer, 0},
	{"server_gets_sigterm_while_the_worker_is_frozen", stoppedServerOfFrozenWorker, eachDatabase | onlyFull},
	{"worker_is_killed", killedWorker, eachDatabase},
	{"worker_gets_sigterm", terminatedWorker, 0},
	{"worker_gets_sigterm_during_a_claim", terminatedDuringClaim, 0},

	{"job_is_cancelled", cancelledJob, 0},
	{"handler_times_out", timedOutHandler, 0},
	{"token_is_wrong", wrongToken, 0},
}
