package postgres

import (
	sqldriver "database/sql/driver"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgtype"
)

// The functions here encode the arguments of a [driverStmt] that pgx sends without types.

// lacksTypes reports whether pgx sends arguments and gets results as text in the pool's mode, without their types.
func (c *connector) lacksTypes() bool {
	return c.mode == pgx.QueryExecModeExec || c.mode == pgx.QueryExecModeSimpleProtocol
}

// untypedArguments returns the arguments with which pgx sends the statement without types. It reports false if that
// could change an argument or a result.
func (s driverStmt) untypedArguments(args []sqldriver.NamedValue) (untyped []sqldriver.NamedValue, ok bool) {
	connector := s.conn.connector
	last := connector.descriptions.find(s.text)
	if last == nil || len(args) != len(last.ParamOIDs) {
		return nil, false
	}
	untyped = make([]sqldriver.NamedValue, 0, 1+len(args))
	if !connector.lacksTypes() {
		if !areExactAsText(last.Fields, s.conn.Conn().PgConn()) {
			return nil, false
		}
		untyped = append(untyped, sqldriver.NamedValue{Value: pgx.QueryExecModeExec})
	}
	for i, arg := range args {
		if arg.Value, ok = plainValue(arg.Value, last.ParamOIDs[i]); !ok {
			return nil, false
		}
		if at, isTime := arg.Value.(time.Time); isTime && !connector.lacksTypes() {
			// pgx would send UTC. With types, it keeps the local clock for a timestamp or a date.
			arg.Value = at.Format("2006-01-02 15:04:05.999999-07:00:00")
		}
		untyped = append(untyped, arg)
	}
	return untyped, true
}

// areExactAsText reports whether pgx reads the same values from the columns' text as from their binary format. The
// server's settings DateStyle, extra_float_digits and bytea_output change the text, and it only reports the first.
func areExactAsText(columns []pgconn.FieldDescription, conn *pgconn.PgConn) bool {
	return !slices.ContainsFunc(columns, func(column pgconn.FieldDescription) bool {
		if isTimeType(column.DataTypeOID) {
			return !strings.HasPrefix(conn.ParameterStatus("DateStyle"), "ISO")
		}
		return isFloatType(column.DataTypeOID) || column.DataTypeOID == pgtype.ByteaOID
	})
}

// plainValue converts an argument to a value whose text loses nothing, whatever type the parameter has by now. It
// reports false if there is none, or if pgx would convert the value for the parameter's last type.
func plainValue(arg any, lastType uint32) (value any, ok bool) {
	switch arg.(type) {
	case nil, sqldriver.Valuer, time.Time, *time.Time:
	default:
		if reflect.TypeOf(arg).NumMethod() > 0 { // pgx may use one, such as String
			return nil, false
		}
	}
	value, err := sqldriver.DefaultParameterConverter.ConvertValue(arg)
	if err != nil {
		return nil, false
	}
	isFractional := lastType == pgtype.NumericOID || isFloatType(lastType)
	switch v := value.(type) {
	case nil, string:
		return value, true
	case bool:
		return value, lastType == pgtype.BoolOID
	case int64:
		return value, isFractional || lastType == pgtype.Int2OID || lastType == pgtype.Int4OID || lastType == pgtype.Int8OID
	case float64:
		return value, isFractional
	case time.Time:
		_, offset := v.Zone()
		const maxOffset = 15 * 60 * 60 // the server refuses a text with much more
		return value, isTimeType(lastType) && v.Year() > 0 && max(offset, -offset) <= maxOffset
	}
	return nil, false
}

func isFloatType(oid uint32) bool { return oid == pgtype.Float4OID || oid == pgtype.Float8OID }

func isTimeType(oid uint32) bool {
	return oid == pgtype.TimestamptzOID || oid == pgtype.TimestampOID || oid == pgtype.DateOID
}

// encodeJSON returns the arguments with those for json and jsonb parameters as text. pgx would otherwise go by their Go
// types, and take a []byte for a bytea. An argument that can't be encoded stays, so that pgx decides about it.
//
// Arguments of other types stay too, so that they mean the same as in a statement that is not prepared. For example,
// pgx converts a time to UTC in these modes, while the encoding for a timestamp or a date would keep its local clock.
func encodeJSON(types *pgtype.Map, parameters []uint32, args []sqldriver.NamedValue) []sqldriver.NamedValue {
	args = slices.Clone(args)
	for i := range min(len(args), len(parameters)) {
		if isOption(args[i].Value) {
			break
		}
		if parameters[i] != pgtype.JSONOID && parameters[i] != pgtype.JSONBOID {
			continue
		}
		switch text, err := types.Encode(parameters[i], pgtype.TextFormatCode, args[i].Value, []byte{}); {
		case err != nil:
		case text == nil:
			args[i].Value = nil
		default:
			args[i].Value = string(text)
		}
	}
	return args
}
