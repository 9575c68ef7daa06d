package mongo

import (
	"context"
	"errors"
	"reflect"
	"regexp"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/internal/remote"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/x/mongo/driver/topology"
)

// Codes of the server that this package tells apart.
const (
	codeBadValue             = 2
	codeHostUnreachable      = 6
	codeUnauthorized         = 13
	codeAuthenticationFailed = 18
	codeIllegalOperation     = 20
	codeNamespaceExists      = 48
	codeMaxTimeMSExpired     = 50
	codeCommandNotFound      = 59
	codeImmutableField       = 66
	codeWriteConflict        = 112
	codeCommandNotSupported  = 115
	codeShardHasArbiter      = 148 // ReadConcernMajorityNotEnabled, in answer to a two-phase commit
	codeChunkTooBig          = 153
	codeLockTimeout          = 24
	codeSnapshotTooOld       = 239
	codeSnapshotUnavailable  = 246
	codeStaleChunkHistory    = 250
	codeNoSuchTransaction    = 251
	codeMigrationConflict    = 272
	codeNotInTransaction     = 263
	codeAPIStrictError       = 323
	codeAtlasError           = 8000
	codeDuplicateKey         = 11000
	codeOutOfDiskSpace       = 14031
)

// passingCodes are those of a server that is about to have another primary, is
// shutting down, or can't reach one that it needs: another attempt finds the new
// one.
var passingCodes = []int{
	6,     // HostUnreachable
	7,     // HostNotFound
	89,    // NetworkTimeout
	91,    // ShutdownInProgress
	133,   // FailedToSatisfyReadPreference: a router finds no primary of a shard
	134,   // ReadConcernMajorityNotAvailableYet
	189,   // PrimarySteppedDown
	262,   // ExceededTimeLimit
	9001,  // SocketException
	10107, // NotWritablePrimary
	11600, // InterruptedAtShutdown
	11602, // InterruptedDueToReplStateChange
	13388, // StaleConfig: a chunk has moved
	13435, // NotPrimaryNoSecondaryOk
	13436, // NotPrimaryOrSecondary
}

// Labels of the transaction protocol, and of errors that pass.
const (
	labelTransient      = "TransientTransactionError"
	labelUnknownCommit  = "UnknownTransactionCommitResult"
	labelNetwork        = "NetworkError"
	labelRetryable      = "RetryableError"
	labelRetryableWrite = "RetryableWriteError"
	labelOverloaded     = "SystemOverloadedError"
)

func hasLabel(err error, label string) bool {
	var l mongo.LabeledError
	return errors.As(err, &l) && l.HasErrorLabel(label)
}

// hasCode reports whether the server gave one of the codes, for the command or
// for a write in it.
func hasCode(err error, codes ...int) bool {
	var given []int
	var bulk mongo.ClientBulkWriteException
	var server mongo.ServerError
	switch {
	case errors.As(err, &bulk):
		given = bulk.ErrorCodes()
	case errors.As(err, &server):
		given = server.ErrorCodes()
	}
	for _, g := range given {
		for _, c := range codes {
			if g == c {
				return true
			}
		}
	}
	return false
}

// transient reports whether a transaction that failed with err, before its
// commit or with a commit that was surely not carried out, can succeed when it
// is run again from the beginning.
func transient(err error) bool {
	var raced *racedError
	return errors.As(err, &raced) || hasLabel(err, labelTransient) ||
		hasCode(err, codeWriteConflict, codeLockTimeout, codeSnapshotTooOld, codeSnapshotUnavailable, codeNoSuchTransaction) ||
		hasCode(err, codeStaleChunkHistory, codeMigrationConflict)
}

// poolCleared reports whether the driver had no connection for a command, because another command had lost one. Such an error has
// no label if the command was waiting for a connection, and labelTransient if it came later. That label says nothing of a commit
// that was sent before. The driver does not export the error's type.
func poolCleared(err error) bool {
	var pool interface{ Retryable() bool }
	return errors.As(err, &pool) && reflect.TypeOf(pool).Name() == "poolClearedError"
}

var poolSizes = regexp.MustCompile(`total connections: (\d+), maxPoolSize: (\d+)`)

// isPoolExhausted reports whether a command's time was up while all connections of the pool were in use. The driver
// returns the same error if a silent server lets no new connection open, and only its text tells the two apart.
func isPoolExhausted(err error) bool {
	timeout, ok := errors.AsType[topology.WaitQueueTimeoutError](err)
	if !ok {
		return false
	}
	sizes := poolSizes.FindStringSubmatch(timeout.Error())
	return sizes != nil && sizes[1] == sizes[2] && sizes[2] != "0"
}

// lostConnection reports whether a command has failed with its own connection, or with that of another command.
func lostConnection(err error) bool { return mongo.IsNetworkError(err) || poolCleared(err) }

// endsAttempt reports whether an error of a command in a body means that the whole transaction is to be repeated.
func endsAttempt(err error) bool { return hasLabel(err, labelTransient) || poolCleared(err) }

// passing reports whether the server could not carry out a command for a reason
// that lies in the server and passes.
func passing(err error) bool {
	return lostConnection(err) || hasCode(err, passingCodes...) ||
		hasLabel(err, labelRetryable) || hasLabel(err, labelRetryableWrite) || hasLabel(err, labelOverloaded)
}

// repeatable reports whether what failed with err, before a commit, is worth
// another attempt. An error that a body returns is so only if it is the driver's
// own, of a command in the session: in any other, such as one of another store,
// what lies underneath says nothing of this transaction.
func repeatable(err error) bool {
	var own *bodyError
	if errors.As(err, &own) {
		_, classified := errors.AsType[*store.BusyError](own.err)
		ended := errors.Is(own.err, context.Canceled) || errors.Is(own.err, context.DeadlineExceeded) // of the body's own context
		return (classified || !isOurs(own.err)) && !ended && endsAttempt(own.err)
	}
	return !isOurs(err) && (transient(err) || passing(err))
}

// racedError says that another transaction created the owner since this one
// began: the next attempt sees it.
type racedError struct{ err error }

func (e *racedError) Error() string { return e.err.Error() }
func (e *racedError) Unwrap() error { return e.err }

// unknownCommit is the error of a commit of which nobody knows whether it was
// carried out.
type unknownCommit struct{ err error }

func (e *unknownCommit) Error() string { return e.err.Error() }
func (e *unknownCommit) Unwrap() error { return e.err }

// refusingCodes are those that speak of what a command says, and of its values.
var refusingCodes = []int{
	2,     // BadValue
	9,     // FailedToParse
	14,    // TypeMismatch
	28,    // PathNotViable
	40,    // ConflictingUpdateOperators
	52,    // DollarPrefixedFieldName
	121,   // DocumentValidationFailure
	10334, // BSONObjectTooLarge
	codeImmutableField,
	codeDuplicateKey,
}

// notInTransaction is the reason for codeNotInTransaction. The server's own message names the operation.
const notInTransaction = "the transaction was rolled back, because MongoDB does not allow one of its operations there; " +
	"a commit across shards can't create a collection, so create your collections before you write to them"

// explain returns the error for a command that the server has not carried out, or nil if the
// server has said nothing of it.
func explain(err error) error {
	var server mongo.ServerError
	switch {
	case hasCode(err, refusingCodes...):
		return &store.StatementError{Err: err}
	case hasCode(err, codeUnauthorized, codeAuthenticationFailed):
		return &store.UnusableError{Reason: "the user may not do this", Err: err}
	case hasCode(err, codeIllegalOperation):
		return &store.UnusableError{Reason: needsReplicaSet, Err: err}
	case hasCode(err, codeNotInTransaction):
		return &store.UnusableError{Reason: notInTransaction, Err: err}
	case hasCode(err, codeShardHasArbiter):
		return &store.UnusableError{Reason: "a shard has an arbiter, so no transaction can write to it and another shard: replace the arbiter with a member that has data", Err: err}
	case hasCode(err, codeOutOfDiskSpace):
		return &store.UnavailableError{Reason: "disk full", Err: err}
	case hasCode(err, codeMaxTimeMSExpired):
		return &store.UnavailableError{Reason: "the server did not answer in time", Err: err}
	case passing(err) && !lostConnection(err):
		return &store.UnavailableError{Reason: "the server is failing over", Err: err}
	case errors.As(err, &server) && !lostConnection(err) && !mongo.IsTimeout(err):
		return &store.UnavailableError{Reason: "the server can't carry the command out", Err: err}
	}
	return nil
}

// Classify tells whether you can retry after an error of a statement of your own. The
// result has one of the kinds that all errors of this library have:
//
//   - [countersign.ErrRefused], as a [*store.StatementError]: it would fail again.
//   - [countersign.ErrRetryable]: nothing was written. Repeat the whole transaction later.
//     That also covers what an operator has to mend, as a full disk.
//   - [countersign.ErrUnknownOutcome]: the connection was lost, or the server does not know. If the statement
//     was in a transaction that you have not committed, nothing was written.
//
// The driver's error stays reachable. Nil, an error that has a kind, and one that is not
// the database's are returned as they are.
func Classify(err error) error {
	switch {
	case err == nil || countersign.KindOf(err) != nil:
		return err
	case hasLabel(err, labelUnknownCommit):
	case transient(err):
		return &store.BusyError{Err: err}
	case explain(err) != nil:
		return explain(err)
	case !lostConnection(err) && !mongo.IsTimeout(err):
		return err
	}
	return &durable.UnknownOutcomeError{Op: durable.OpStatement, Err: err}
}

// wrap turns an error of the driver into one that users can act on. It is only
// for errors after which nothing was written. The driver's error stays
// reachable underneath; errors of this module are left as they are.
func wrap(ctx context.Context, err error, waited time.Duration) error {
	var own *bodyError
	switch {
	case err == nil || isOurs(err) || errors.As(err, &own):
		return err
	case errors.Is(err, mongo.ErrWrongClient):
		return &countersign.MalformedError{Field: "session", Reason: "is of another client"}
	case ctx.Err() != nil:
		return &store.NotTakenError{Err: countersign.ContextError(ctx)}
	case errors.Is(err, mongo.ErrClientDisconnected):
		return store.ErrClosed
	}
	err = remote.Unanswered(ctx, err)
	if transient(err) && !passing(err) || isPoolExhausted(err) {
		return &store.BusyError{Waited: waited, Err: err}
	}
	explained := explain(err)
	if own, ok := errors.AsType[*store.StatementError](explained); ok {
		// The rules saw every record that the request touches, in the same transaction. So a
		// key that is taken all the same is never taken for a duplicate.
		return &store.UnusableError{Reason: "the collections or their documents are not as this library makes them", Err: own.Err}
	}
	if explained != nil {
		return explained
	}
	return &store.UnavailableError{Reason: "the connection was lost, or the server can't be reached", Err: err}
}

// isOurs reports whether the error has one of the kinds that users act on.
func isOurs(err error) bool { return countersign.KindOf(err) != nil }
