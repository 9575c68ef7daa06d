package mongo

import (
	"fmt"
	"reflect"
	"strings"

	"github.com/countersign/countersign/store"
	"go.mongodb.org/mongo-driver/v2/mongo"
	driverversion "go.mongodb.org/mongo-driver/v2/version"
)

// A sessionField is a private field of the driver's session, for which the driver has no method. It is only read.
type sessionField struct {
	path []string
	kind reflect.Kind
}

var (
	numberField      = sessionField{[]string{"clientSession", "Server", "TxnNumber"}, reflect.Int64}
	readConcernField = sessionField{[]string{"clientSession", "CurrentRc", "Level"}, reflect.String}
	dirtyField       = sessionField{[]string{"clientSession", "Server", "Dirty"}, reflect.Bool}
)

// checkSessionFields refuses a driver whose session lacks a field. With it, a transaction could commit without one of its writes.
func checkSessionFields(session reflect.Type) error {
	for _, f := range []sessionField{numberField, readConcernField, dirtyField} {
		if !f.isIn(session) {
			const reason = "version %s of the MongoDB driver is not supported, because its session has no %s: update countersign, or use the driver that its go.mod names"
			return &store.UnusableError{Reason: fmt.Sprintf(reason, driverversion.Driver, strings.Join(f.path, "."))}
		}
	}
	return nil
}

func (f sessionField) isIn(t reflect.Type) bool {
	for _, name := range f.path {
		if t.Kind() == reflect.Pointer {
			t = t.Elem()
		}
		if t.Kind() != reflect.Struct {
			return false
		}
		field, exists := t.FieldByName(name)
		if !exists {
			return false
		}
		t = field.Type
	}
	return t.Kind() == f.kind
}

// of returns an invalid value if a pointer on the path is nil.
func (f sessionField) of(session *mongo.Session) reflect.Value {
	v := reflect.ValueOf(session)
	for _, name := range f.path {
		v = reflect.Indirect(v)
		if !v.IsValid() {
			break
		}
		v = v.FieldByName(name)
	}
	return v
}

// transactionNumber returns the txnNumber of the session's last transaction. Nothing else tells two transactions of a session apart.
func transactionNumber(session *mongo.Session) int64 {
	if number := numberField.of(session); number.IsValid() {
		return number.Int()
	}
	return 0
}

// hasSnapshot reports whether the session's transaction has the read concern "snapshot".
func hasSnapshot(session *mongo.Session) bool {
	level := readConcernField.of(session)
	return level.IsValid() && level.String() == "snapshot"
}

// hasLostConnection reports whether a command of the session has met a network error. The driver marks the session then, and never
// uses it again after its end.
func hasLostConnection(session *mongo.Session) bool {
	dirty := dirtyField.of(session)
	return dirty.IsValid() && dirty.Bool()
}
