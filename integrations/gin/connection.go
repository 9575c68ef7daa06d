package csgin

import (
	"bufio"
	"errors"
	"net"
	"net/http"
	"reflect"
	"sync"
	"time"

	"github.com/countersign/countersign/internal/httpchain"
	"github.com/gin-gonic/gin"
)

// A connection stands in for the connection's writer while the handlers run.
//
// To replace c.Writer is not enough. Engine.HandleContext sets it back to gin's own writer, and has no hook.
// So we put the connection below gin's writer. After HandleContext, it passes the response to the
// transaction's writer. Before, whoever writes to it has bypassed that one.
type connection struct {
	guard        httpchain.Guard
	context      *gin.Context
	inner        *writer     // of the transaction
	isRedirected func() bool // HandleContext was called

	wasAborted bool // when gin's writer wrote its status; HandleContext forgets it

	mu        sync.Mutex // any goroutine can call Rollback, also when gin has reused the context
	isRemoved bool

	own    reflect.Value // gin's writer, a struct
	before reflect.Value // a copy of own
}

var errUnknownGin = errors.New("csgin: this version of gin is not supported, because its Context has another writer")

// interpose puts a connection below gin's writer. gin exports the field that is changed, but not the way to
// it: c.Writer can be a wrapper of outer middleware.
func interpose(c *gin.Context, inner *writer, isRedirected func() bool) (*connection, error) {
	field := reflect.ValueOf(c).Elem().FieldByName("writermem")
	if field.Kind() != reflect.Struct || field.FieldByName(writerField).Kind() != reflect.Interface {
		return nil, errUnknownGin
	}
	own := reflect.NewAt(field.Type(), field.Addr().UnsafePointer()).Elem()
	conn := &connection{context: c, inner: inner, isRedirected: isRedirected, own: own, before: reflect.ValueOf(own.Interface())}
	conn.guard.ResponseWriter, _ = reflect.TypeAssert[http.ResponseWriter](own.FieldByName(writerField))
	own.FieldByName(writerField).Set(reflect.ValueOf(conn))
	if announcer, ok := inner.ResponseWriter.(httpchain.RollbackAnnouncer); ok {
		announcer.BeforeRollback(conn.catchUp)
	}
	return conn, nil
}

// writerField is where gin's writer has that of the connection.
const writerField = "ResponseWriter"

// remove gives gin's writer its connection back. It forgets a response that the client has not got.
func (c *connection) remove() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.isRemoved = true
	if c.guard.HasSent() {
		c.own.FieldByName(writerField).Set(c.before.FieldByName(writerField))
		return
	}
	c.own.Set(c.before)
}

func (c *connection) target() http.ResponseWriter {
	if c.isRedirected() {
		return c.inner
	}
	return &c.guard
}

func (c *connection) Header() http.Header         { return c.target().Header() }
func (c *connection) Write(p []byte) (int, error) { return c.target().Write(p) }
func (c *connection) Flush()                      { c.target().(http.Flusher).Flush() }
func (c *connection) CloseNotify() <-chan bool    { return c.inner.CloseNotify() }

func (c *connection) Hijack() (net.Conn, *bufio.ReadWriter, error) { return c.inner.Hijack() }

// SetWriteDeadline is for [http.ResponseController], which comes here through the Unwrap of gin's writer.
func (c *connection) SetWriteDeadline(deadline time.Time) error {
	return http.NewResponseController(&c.guard).SetWriteDeadline(deadline)
}

func (c *connection) WriteHeader(status int) {
	if !c.isRedirected() {
		c.guard.WriteHeader(status)
		return
	}
	c.passStatus(status)
	if status < http.StatusInternalServerError { // the handlers can still fail
		c.wasAborted = c.context.IsAborted()
		watchStatus(c.context, c.inner)
	}
}

// passStatus tells the transaction's writer a status of gin's, unless it knows that one.
func (c *connection) passStatus(status int) {
	isDefault := status == http.StatusOK // gin has it if no handler has set a status
	isKnown := c.inner.hasStatus && c.inner.status == status
	if !isDefault && !isKnown {
		c.inner.WriteHeader(status)
	}
}

// catchUp passes on the status that the handlers have set since HandleContext, and has later ones passed on at once.
func (c *connection) catchUp() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.isRemoved || !c.isRedirected() {
		return
	}
	if own, ok := reflect.TypeAssert[gin.ResponseWriter](c.own.Addr()); ok {
		c.passStatus(own.Status())
	}
	watchStatus(c.context, c.inner)
}
