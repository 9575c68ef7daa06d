package idempotency

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"net/http"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/httpchain"
	"github.com/countersign/countersign/internal/telemetry"
	"github.com/countersign/countersign/once"
)

// An exchange is one request on its way to a response.
type exchange[T once.Tx] struct {
	*service[T]
	w      http.ResponseWriter
	r      *http.Request
	handle func(w http.ResponseWriter, r *http.Request, tx T) error
	chain  *httpchain.Chain // what handle runs; nil in a [Handler]
	// hasFramework says that the chain is that of gin or echo, whose handlers can report an error after a response.
	hasFramework bool

	id      messageID // of the response
	url     *urlIDs   // nil if the request has no key
	content content
	answers answers[T]
	last    *run // nil if the handler has not run
}

var (
	errNested       = errors.New("the request is in a transaction already: a route must have only one of Handler and Middleware")
	errCannotRepeat = errors.New("the transaction must run again, and the router can't repeat its handlers")
)

func (x *exchange[T]) serve() {
	callerAndKey, p := x.o.callerAndKey(x.r)
	var body []byte
	if p == nil && x.r.Body != nil { // http.NewRequest leaves it nil
		body, p = readBody(http.MaxBytesReader(x.w, x.r.Body, x.o.MaxBodyBytes))
	}
	if p != nil {
		x.send(p.response(x.o.DocsURL))
		return
	}
	var err error
	x.content, err = identifyContent(x.r, body)
	if x.isNested() {
		err = errNested
	}
	if err != nil {
		x.refuseSetup(err)
		return
	}
	x.id = routeIDOf(x.r, callerAndKey)
	if hasKey(x.r) {
		x.url = urlIDsOf(x.r, callerAndKey)
	}
	x.send(x.respond())
}

// refuseSetup responds to a request that the server is set up wrongly for.
func (x *exchange[T]) refuseSetup(err error) {
	x.logFailure(err)
	x.send(failed.response(x.o.DocsURL))
}

// isNested reports whether a middleware meets another transaction of the request. One would wait for
// the other, or commit without it.
func (x *exchange[T]) isNested() bool {
	outer := runOf(x.r.Context())
	return outer != nil && outer.state.Load() != ended && (outer.isChain || x.chain != nil)
}

// respond returns the response to the request. When it returns, the key is not in use any more, so
// a client that has a response can send the request again at once.
func (x *exchange[T]) respond() response {
	if _, inUse := x.inUse.LoadOrStore(x.id, true); inUse {
		return keyInUse.response(x.o.DocsURL)
	}
	defer x.inUse.Delete(x.id)

	x.answers = answers[T]{
		service: x.service, route: x.id.handler, url: x.url, shape: x.shape(), mount: mountOf(x.r),
		responseTo: x.responseToRefusal, isLastRun: x.isLastRun,
	}
	if x.o.Compare == CompareContent {
		x.answers.content = hashContent(x.r, x.content)
	}
	body := fingerprint(x.r, x.r.Header.Get("Content-Type"), x.content.identity)
	message := once.Message{Handler: x.id.handler, ID: x.id.id, Body: body, PublishedNow: true}
	stored, err := once.Do(x.context(), &x.answers, message, x.runHandler)
	ran := x.last != nil && (stored == nil || stored.Run == x.last.sent.Run) // Do reads it back after an unknown outcome
	_, isRefusal := errors.AsType[*once.RefusedError](err)
	isReplay := err == nil && !ran || isRefusal && x.last == nil
	switch {
	case isReplay && x.content.uncertain:
		x.logFailure(errors.New("a retry has no length, and its body was read before: middleware that reads the body must put it back"))
		return lengthRequired.response(x.o.DocsURL)
	case isRefusal && x.answers.refusal != nil:
		return *x.answers.refusal
	case err != nil:
		return x.failure(err)
	case ran:
		return x.last.sent // with the headers that are not stored
	}
	stored.Header.Set(replayedHeader, "true")
	return *stored
}

// context returns that of the request, with its trace and its data subject.
func (x *exchange[T]) context() context.Context {
	ctx := tracedContext(x.r, x.answers.Telemetry())
	if x.o.DataSubject == nil {
		return ctx
	}
	if subject := x.o.DataSubject(x.r); subject != "" && subject != oneCaller {
		return countersign.WithDataSubject(ctx, subject)
	}
	return ctx
}

// shape returns that of the route in the request's identity.
func (x *exchange[T]) shape() shape {
	if x.r.Pattern == "" {
		return shape{}
	}
	isEcho := x.chain != nil && x.chain.Route == x.r.Pattern // gin sets no pattern
	return shapeOf(routeName(x.r), isEcho)
}

// isLastRun reports whether a run has begun that the router can't repeat.
func (x *exchange[T]) isLastRun() bool {
	return x.chain != nil && x.last != nil && (!x.chain.CanRepeat || x.last.hasRouted())
}

// runHandler gives the handler a copy of the request. It sets [answers.answer], and returns no response itself.
func (x *exchange[T]) runHandler(ctx context.Context, tx answerTx[T]) (*response, error) {
	if x.isLastRun() {
		return nil, errCannotRepeat
	}
	current := &run{tx: tx.tx, path: x.r.URL.Path, isChain: x.chain != nil}
	current.recorder = recorder{o: &x.o, client: x.w, hasFramework: x.hasFramework, header: http.Header{}, endings: &x.answers.endings}
	if current.isChain && len(x.w.Header()) > 0 {
		current.outer = x.w.Header().Clone()
		current.header = current.outer.Clone()
	}
	x.last = current
	r := x.r.Clone(runContext{Context: ctx, run: current})
	r.Body = io.NopCloser(bytes.NewReader(x.content.body))
	if r.MultipartForm == nil { // otherwise the files belong to whoever has parsed the form
		defer removeUploads(r)
	}
	current.call(func(w http.ResponseWriter) error { return x.handle(w, r, tx.tx) })
	x.warnIfTxIsUnused(r)
	x.warnIfRowsAreNotKept()
	switch err := current.verdict(); {
	case err != nil && !errors.Is(err, errRolledBack):
		return nil, err
	case err != nil && !current.isRolledBack: // the rollback is that of On4xx
		if current.abortErr = x.checkTx(ctx, tx.tx); current.abortErr != nil {
			return nil, current.abortErr
		}
	}
	x.answers.answer = current.sent.encode(x.answers.content)
	current.isTooLarge = len(x.answers.answer) > once.MaxAnswerBytes
	return nil, current.verdict()
}

// checkTx returns an error if the database has aborted the transaction. The handler may have taken a deadlock or a
// conflict for the client's fault, and a rollback would not reveal that as a commit does. Any request will do.
func (x *exchange[T]) checkTx(ctx context.Context, tx T) error {
	_, err := tx.LockMessage(ctx, x.id.in(once.Key{PublishedNow: true}))
	return err
}

// warnIfRowsAreNotKept tells that an error has overruled [KeepRows], as when a handler of echo returns its 401.
func (x *exchange[T]) warnIfRowsAreNotKept() {
	if x.last.keepsRows.Load() && x.last.err != nil {
		x.o.logger().WarnContext(x.r.Context(), "idempotency: KeepRows has no effect, because the handler has reported "+
			"an error: to keep the rows, write the 4xx response and report none", "handler", x.routeForLog())
	}
}

// removeUploads deletes the temporary files of a request's copy. net/http knows only those of the original.
func removeUploads(r *http.Request) {
	if r.MultipartForm != nil {
		_ = r.MultipartForm.RemoveAll() // as in net/http, the response does not depend on it
	}
}

// warnIfTxIsUnused tells once for each route that its handler may still write through another handle.
// Failing the request would be worse: those rows are committed, and each retry would add more.
func (x *exchange[T]) warnIfTxIsUnused(r *http.Request) {
	if x.chain == nil || x.last.isTxUsed() || x.last.err != nil || x.last.status >= 400 || x.last.isRouterRedirect() {
		return
	}
	if _, hasWarned := x.warned.LoadOrStore(r.Pattern, true); !hasWarned {
		x.o.logger().WarnContext(x.r.Context(), "idempotency: a handler has not used its transaction, so what it writes can be written twice: call Tx",
			"handler", routeName(r))
	}
}

// responseToRefusal returns nil for a refusal whose reason is all that has to be stored.
func (x *exchange[T]) responseToRefusal(reason string) *response {
	switch {
	case x.last.err == nil: // it has responded with a 4xx, whose rows are rolled back
		return new(x.last.responseAfterRollback())
	case x.answers.content != "":
		return new(refusal(reason).response(x.o.DocsURL))
	}
	return nil
}

// failure returns the response for an error of once.Do.
func (x *exchange[T]) failure(err error) response {
	if _, reused := errors.AsType[*once.IDConflictError](err); reused {
		return x.responseToReusedKey()
	}
	if stored, ok := errors.AsType[*once.RefusedError](err); ok {
		res := refusal(stored.Reason).response(x.o.DocsURL)
		if x.last == nil {
			res.Header.Set(replayedHeader, "true")
		}
		return res
	}
	if x.last != nil && x.last.isAbortedRefusal(err) {
		x.o.logger().WarnContext(x.r.Context(), "idempotency: a 4xx response is not stored, because its transaction "+
			"was aborted; to make it final after a failed statement, call idempotency.Rollback",
			"handler", x.routeForLog(), "error", cmp.Or(x.last.abortErr, err))
		return x.last.responseAfterRollback()
	}
	if failure, ok := errors.AsType[*once.HandlerError](err); ok {
		return x.handlerFailure(failure)
	}
	if errors.Is(err, once.ErrErased) {
		return responseErased.response(x.o.DocsURL)
	}
	x.logFailure(err)
	if errors.Is(err, countersign.ErrRefused) {
		return failed.response(x.o.DocsURL)
	}
	return unavailable.response(x.o.DocsURL)
}

// handlerFailure returns the response after the last run was rolled back.
func (x *exchange[T]) handlerFailure(failure *once.HandlerError) response {
	switch {
	case errors.Is(failure.Err, errCannotRepeat):
		x.logFailure(errors.Join(failure, x.last.err))
		return unavailable.response(x.o.DocsURL)
	case errors.Is(failure.Err, errNotFinal) && x.last.isRouterRedirect():
		return x.storeRedirect()
	case errors.Is(failure.Err, errNotFinal):
		return x.last.responseAfterRollback()
	case errors.Is(failure.Err, httpchain.ErrBypassed):
		x.logFailure(failure)
		x.chain.Failure = x.last.err
		return response{}
	case x.chain != nil && x.last.err != nil && !x.last.isTooLarge:
		return x.leaveToFramework()
	}
	x.logFailure(failure)
	switch {
	case x.last.isTooLarge && x.last.isRolledBack && x.last.sent.Status >= 400: // a refusal that can't be stored
		return failed.response(x.o.DocsURL)
	case x.last.isTooLarge:
		return responseTooLarge.response(x.o.DocsURL)
	case x.last.hasErrorResponse():
		return x.last.responseAfterRollback()
	case errors.Is(failure.Err, errSuccessRolledBack):
		return failed.response(x.o.DocsURL)
	}
	return unavailable.response(x.o.DocsURL)
}

// leaveToFramework hands the error of a chain back to gin or echo, which log it and respond as usual.
func (x *exchange[T]) leaveToFramework() response {
	x.chain.Failure = x.last.err
	switch {
	case x.last.hasErrorResponse():
		return x.last.responseAfterRollback()
	case x.last.isSilent:
		return response{Header: x.last.sent.Header}
	}
	return response{} // the headers are those of a success
}

func (x *exchange[T]) logFailure(err error) {
	line := "idempotency: a request failed"
	if failure, ok := errors.AsType[*once.HandlerError](err); ok && errors.Is(failure.Err, countersign.ErrRefused) {
		line += "; a retry would be refused again: if the client is at fault, return once.Refuse(err) or respond with 4xx"
	}
	x.o.logger().WarnContext(x.r.Context(), line, "handler", x.routeForLog(), "error", err)
}

// routeForLog returns the method and the route, or the path if no router has told its pattern.
func (x *exchange[T]) routeForLog() string {
	if x.r.Pattern != "" {
		return routeName(x.r)
	}
	var route string
	if x.chain != nil {
		route = x.chain.Route
	}
	return x.r.Method + " " + cmp.Or(route, x.r.URL.EscapedPath())
}

// tracedContext returns the context of a request, in which its operation continues the trace of the sender. If middleware has
// begun a span, that decides: it may have chosen not to trust the headers.
func tracedContext(r *http.Request, t countersign.Telemetry) context.Context {
	ctx := r.Context()
	if t == nil || telemetry.Current(ctx, t).Parent != "" {
		return ctx
	}
	return telemetry.WithRemote(ctx, strings.Join(r.Header.Values("Traceparent"), ","), strings.Join(r.Header.Values("Tracestate"), ","))
}
