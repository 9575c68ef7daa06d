package csgin

import (
	"bufio"
	"errors"
	"net"
	"net/http"
	"reflect"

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
	inner        *writer     // of the transaction
	isRedirected func() bool // HandleContext was called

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
	conn := &connection{inner: inner, isRedirected: isRedirected, own: own, before: reflect.ValueOf(own.Interface())}
	conn.guard.ResponseWriter, _ = reflect.TypeAssert[http.ResponseWriter](own.FieldByName(writerField))
	own.FieldByName(writerField).Set(reflect.ValueOf(conn))
	return conn, nil
}

// writerField is where gin's writer has that of the connection.
const writerField = "ResponseWriter"

// remove gives gin's writer its connection back. It forgets a response that the client has not got.
func (c *connection) remove() {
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

func (c *connection) WriteHeader(status int) {
	if !c.isRedirected() {
		c.guard.WriteHeader(status)
	} else if status != http.StatusOK { // HandleContext writes 200 if no handler has set a status
		c.inner.WriteHeader(status)
	}
}
