package csgin

import (
	"net/http"
	"reflect"
	"time"

	"github.com/gin-gonic/gin"
)

// A statusWatcher tells the transaction's writer each status that a handler sets after HandleContext. gin's own
// writer holds a status back, and drops one that comes after the body, such as the 500 of a recovery.
type statusWatcher struct {
	gin.ResponseWriter
	inner *writer // of the transaction
}

func (w *statusWatcher) WriteHeader(status int) {
	if w.Written() {
		w.inner.WriteHeaderNow()
		w.inner.WriteHeader(status)
		return
	}
	w.ResponseWriter.WriteHeader(status)
	if status == w.Status() { // a wrapper may have kept it, or changed it
		w.inner.WriteHeader(status)
	}
}

// SetWriteDeadline is for [http.ResponseController].
func (w *statusWatcher) SetWriteDeadline(deadline time.Time) error {
	return http.NewResponseController(w.ResponseWriter).SetWriteDeadline(deadline)
}

// maxWrappers ends the search in writers that refer to each other.
const maxWrappers = 32

// watchStatus puts a [statusWatcher] into c, unless it has one. It goes below the wrappers of middleware
// where it can, because that may assert the type of c.Writer.
func watchStatus(c *gin.Context, inner *writer) {
	place := &c.Writer
	for range maxWrappers {
		if _, isWatched := (*place).(*statusWatcher); isWatched || *place == gin.ResponseWriter(inner) {
			return
		}
		below := wrappedBy(*place)
		if below == nil {
			break
		}
		place = below
	}
	*place = &statusWatcher{ResponseWriter: *place, inner: inner}
}

// wrappedBy returns the field in which w embeds another writer of gin, or nil if it has none that can be set.
func wrappedBy(w gin.ResponseWriter) *gin.ResponseWriter {
	wrapper := reflect.Indirect(reflect.ValueOf(w))
	if wrapper.Kind() != reflect.Struct {
		return nil
	}
	for field, value := range wrapper.Fields() {
		if field.Anonymous && field.Type == reflect.TypeFor[gin.ResponseWriter]() && value.CanSet() && !value.IsNil() {
			place, _ := reflect.TypeAssert[*gin.ResponseWriter](value.Addr())
			return place
		}
	}
	return nil
}
