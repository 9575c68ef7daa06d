package csecho

import (
	"reflect"

	"github.com/countersign/countersign/integrations/echo/internal/callstack"
	"github.com/countersign/countersign/internal/httpchain"
	"github.com/labstack/echo/v4"
)

var (
	contextType  = reflect.TypeFor[echo.Context]()
	plainContext = reflect.TypeOf(echo.New().NewContext(nil, nil))
)

// A watchedContext notices c.Error, after which handlers and echo's Recover return nil.
type watchedContext struct {
	echo.Context
	err error
}

func (w *watchedContext) Error(err error) {
	w.err = err
	w.Context.Error(err)
}

// Response notices a direct call of the error handler. After a body, that only asks whether the response has begun.
func (w *watchedContext) Response() *echo.Response {
	w.noteErrorHandler(w.Echo())
	return w.Context.Response()
}

// NoContent notices an error handler that does not ask. After a body, echo drops its status.
func (w *watchedContext) NoContent(status int) error {
	w.noteErrorHandler(w.Echo())
	return w.Context.NoContent(status)
}

// noteErrorHandler notes a failure if it is called by an error handler of e, whose error it can't see.
func (w *watchedContext) noteErrorHandler(e *echo.Echo) {
	isHandling := callstack.Has(e.HTTPErrorHandler) || callstack.Has(e.DefaultHTTPErrorHandler)
	if isHandling && w.err == nil {
		w.err = httpchain.ErrHandled
	}
}

// insertInto returns c with w in the place of echo's own context. A custom context keeps its type, because
// handlers assert it: w goes into the field that has echo's. Call undo when the handlers have returned.
func (w *watchedContext) insertInto(c echo.Context) (_ echo.Context, undo func()) {
	undo = w.insert(reflect.ValueOf(&c).Elem(), maxNesting)
	if undo == nil {
		return c, func() {}
	}
	return c, undo
}

// maxNesting ends the search in contexts that refer to each other.
const maxNesting = 32

// insert looks for echo's context in v and the contexts that v wraps. It returns nil if it finds none.
func (w *watchedContext) insert(v reflect.Value, levels int) (undo func()) {
	if levels == 0 {
		return nil
	}
	switch v.Kind() {
	case reflect.Interface:
		return w.insertAt(v, levels-1)
	case reflect.Pointer:
		return w.insert(v.Elem(), levels-1)
	case reflect.Struct:
		for field, value := range v.Fields() {
			if !field.Type.Implements(contextType) && !reflect.PointerTo(field.Type).Implements(contextType) {
				continue
			}
			settable := reflect.NewAt(field.Type, value.Addr().UnsafePointer()).Elem() // also if it is not exported
			if undo := w.insert(settable, levels-1); undo != nil {
				return undo
			}
		}
	}
	return nil
}

// insertAt is insert for a variable or a field of an interface type.
func (w *watchedContext) insertAt(place reflect.Value, levels int) (undo func()) {
	if place.IsNil() {
		return nil
	}
	original := place.Elem()
	if original.Type() == plainContext {
		w.Context, _ = reflect.TypeAssert[echo.Context](original)
		place.Set(reflect.ValueOf(w))
		return func() { place.Set(original) }
	}
	changed := reflect.New(original.Type()).Elem() // a struct in an interface can only be replaced
	changed.Set(original)
	undoInner := w.insert(changed, levels)
	if undoInner == nil {
		return nil
	}
	place.Set(changed)
	return func() {
		undoInner()
		place.Set(original)
	}
}
