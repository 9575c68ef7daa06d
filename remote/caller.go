package remote

import (
	"crypto/sha256"
	"crypto/subtle"
	"net/http"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/remote/internal/server"
	"github.com/countersign/countersign/remote/internal/wire"
)

// A Caller is who has sent a request, and what they may do. A call needs one of its rights, and the scope of the request.
type Caller struct {
	// Name is required, and has at most 512 bytes. It is stored as the operator of retries and cancellations. The limits on streams
	// count for each name.
	Name string

	// Scopes are the queues that the caller can use, with the events and receipts of their namespaces. Most services have only
	// [countersign.DefaultScope]. A scope with nothing but an event store permits all of that, so it permits every tenant. The zero
	// scope permits nothing.
	Scopes []countersign.Scope

	// Rights hold in all these scopes. No right includes another one.
	Rights []Right
}

func (c Caller) internal() server.Caller {
	rights := make([]server.Right, len(c.Rights))
	for i, right := range c.Rights {
		rights[i] = server.Right(right)
	}
	return server.Caller{Name: c.Name, Scopes: c.Scopes, Rights: rights}
}

// A Right permits some calls. The file store.proto names the rights of each call.
type Right string

// The rights.
const (
	// Record permits recording jobs and starting flows. A job kind that is new is registered for that, without a schema.
	Record Right = "record"
	// Work permits claiming, settling and reading jobs, and recording and reading receipts. Events need Append.
	Work Right = "work"
	// Define lets a claim set the attempts, concurrency and rate of job kinds, for all workers. Go workers with typed jobs need it
	// besides Work. With the scope of the whole event store, it also permits defining named limits and the values of their keys.
	Define Right = "define"
	// Append permits appending events, and recording and reading receipts.
	Append Right = "append"
	// Read permits reading jobs, triggers, events and receipts.
	Read Right = "read"
	// Register permits registering triggers and event types. They hold for all tenants, so it needs the scope of the whole event store.
	Register Right = "register"
	// Operate permits reading, retrying and cancelling jobs.
	Operate Right = "operate"
	// SignalFlows permits sending signals to flows.
	SignalFlows Right = "signal-flows"
	// CancelFlows permits cancelling flows, which undoes their steps.
	CancelFlows Right = "cancel-flows"
	// ReadFlows permits reading the status and the result of flows, and waiting for their end.
	ReadFlows Right = "read-flows"
)

// UnauthenticatedError says that the server has not accepted the caller's credentials. Check the client's token. The error matches
// [countersign.ErrRefused].
type UnauthenticatedError = wire.UnauthenticatedError

// DeniedError says that the caller lacks a right or a scope. It matches [countersign.ErrRefused].
//
// Its field Caller is the caller's name, and Scope is that of the request. Right is the one that is missing, or is empty if the scope
// is missing. If Limit is set, the request would have defined or paused that named limit, and Scope is the whole event store.
type DeniedError = wire.DeniedError

// Tokens returns a function for [Options].Authenticate that accepts the header "Authorization: Bearer <token>". The keys of callers
// are the tokens. Make them long and random, as [crypto/rand.Text] does, and send them over TLS.
//
// An empty token is never accepted, so an environment variable that is not set lets nobody in. White space around a token is ignored.
// The time of a check tells nothing about the tokens. Tokens copies the map.
func Tokens(callers map[string]Caller) func(*http.Request) (Caller, error) {
	var digests [][sha256.Size]byte // they have one length, unlike the tokens
	var owners []Caller
	for token, caller := range callers {
		caller.Scopes = slices.Clone(caller.Scopes)
		caller.Rights = slices.Clone(caller.Rights)
		digests = append(digests, sha256.Sum256([]byte(strings.TrimSpace(token))))
		owners = append(owners, caller)
	}
	return func(r *http.Request) (Caller, error) {
		token := bearerToken(r.Header)
		sent := sha256.Sum256([]byte(token))
		found, matches := 0, 0
		for i := range digests {
			isEqual := subtle.ConstantTimeCompare(sent[:], digests[i][:])
			found = subtle.ConstantTimeSelect(isEqual, i, found)
			matches += isEqual
		}
		if token == "" || matches != 1 {
			return Caller{}, &UnauthenticatedError{}
		}
		caller := owners[found]
		caller.Scopes = slices.Clone(caller.Scopes) // a function of yours may change them
		caller.Rights = slices.Clone(caller.Rights)
		return caller, nil
	}
}

// bearerToken returns nothing unless a request has exactly one token.
func bearerToken(header http.Header) string {
	values := header.Values("Authorization")
	if len(values) != 1 {
		return ""
	}
	scheme, token, _ := strings.Cut(values[0], " ")
	if !strings.EqualFold(scheme, "Bearer") {
		return ""
	}
	return strings.TrimSpace(token)
}
