package sqlitedb

import (
	"bytes"
	"context"
	"database/sql"
	"database/sql/driver"
	"fmt"
	"log/slog"
	"reflect"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	lib "modernc.org/sqlite/lib"
)

// driverName is the driver that Open uses.
const driverName = "sqlite"

const (
	moderncPackage  = "modernc.org/sqlite"
	glebarezPackage = "github.com/glebarez/go-sqlite"
	mattnPackage    = "github.com/mattn/go-sqlite3"
	ncrucesPackage  = "github.com/ncruces/go-sqlite3"
)

// packageOf returns the package of the type that v has or points to.
func packageOf(v any) string {
	t := reflect.TypeOf(v)
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	return t.PkgPath()
}

// Why a driver is refused.
const (
	noHooks = "has no working commit and rollback hooks, so a handler could commit its rows without its answer"
	noCodes = "does not report SQLite's result codes"
)

func errDriver(conn driver.Conn, problem string) error {
	return &countersign.MalformedError{Field: "SQLite driver", Reason: fmt.Sprintf("%T %s: use %s, %s, %s or %s",
		conn, problem, moderncPackage, mattnPackage, ncrucesPackage, glebarezPackage)}
}

// checkDriver refuses a driver on which the store can't keep its guarantees. It changes nothing on
// the connection.
func checkDriver(ctx context.Context, s *connSession) error {
	if findHooks(s.conn) == nil {
		return errDriver(s.conn, noHooks)
	}
	err := s.exec(context.WithoutCancel(ctx), "RELEASE countersign_expects_an_error", nil)
	if code(err) == 0 {
		return errDriver(s.conn, noCodes)
	}
	return nil
}

// checkRegisteredDrivers is for those who open a file by its path. Whether another driver will use the
// same file is not known, so that is only a warning.
func checkRegisteredDrivers(ctx context.Context) error {
	if !slices.Contains(sql.Drivers(), driverName) {
		return &countersign.MalformedError{Field: "SQLite driver", Reason: `"sqlite" is not registered: pass your *sql.DB to New, or use package store/sqlite`}
	}
	if others := otherDrivers(); len(others) > 0 {
		slog.WarnContext(ctx, "countersign: another SQLite driver is registered. If this process opens the same file with it, commits get lost, "+
			"because two copies of SQLite don't see each other's locks. Instead of Open, pass your *sql.DB to sqlite.New or sqlitedb.New.", "drivers", others)
	}
	return nil
}

// otherDrivers returns the registered drivers, besides the one that Open uses, whose names suggest SQLite.
func otherDrivers() []string {
	return slices.DeleteFunc(sql.Drivers(), func(name string) bool {
		lower := strings.ToLower(name)
		return name == driverName || !strings.Contains(lower, "sqlite") && !strings.Contains(lower, "libsql")
	})
}

// extendedCode returns SQLite's extended result code of an error or of one that it wraps, or 0.
func extendedCode(err error) int {
	if err == nil {
		return 0
	}
	if code := driverCode(err); code != 0 {
		return code
	}
	switch wrapper := err.(type) { //nolint:errorlint // errors.As needs the drivers' types
	case interface{ Unwrap() error }:
		return extendedCode(wrapper.Unwrap())
	case interface{ Unwrap() []error }:
		for _, cause := range wrapper.Unwrap() {
			if code := extendedCode(cause); code != 0 {
				return code
			}
		}
	}
	return 0
}

// driverCode returns the extended result code if err itself is of a driver, or else 0.
func driverCode(err any) int {
	v := reflect.ValueOf(err)
	switch packageOf(err) {
	case moderncPackage, glebarezPackage:
		if e, ok := err.(interface{ Code() int }); ok {
			return e.Code()
		}
	case mattnPackage:
		if e := reflect.Indirect(v); e.Kind() == reflect.Struct {
			v = e.FieldByName("ExtendedCode")
		}
		if v.CanInt() {
			return int(v.Int())
		}
	case ncrucesPackage: // a code itself can be the error
		if method := v.MethodByName("ExtendedCode"); method.IsValid() {
			v = method.Call(nil)[0]
		}
		if v.CanUint() {
			return int(v.Uint())
		}
	}
	return 0
}

// orContextError returns the error of a statement, or that of its context if this has ended. The
// drivers differ there: ncruces' returns SQLite's code, and glebarez' can leave out the statement and
// report success. After a BEGIN that was left out, each write would commit on its own.
func orContextError(ctx context.Context, err error) error {
	if ctx.Err() != nil && (err == nil || code(err) == lib.SQLITE_INTERRUPT || code(err) == lib.SQLITE_BUSY) {
		return ctx.Err()
	}
	return err
}

// cloneBlobs replaces byte slices that the driver may use again for the next row.
func cloneBlobs(values []driver.Value) {
	for i, v := range values {
		if b, ok := v.([]byte); ok {
			values[i] = bytes.Clone(b)
		}
	}
}
