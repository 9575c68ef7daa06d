package postgres

import (
	"context"
	"database/sql"
	sqldriver "database/sql/driver"
	"encoding/hex"
	"errors"
	"math"
	"slices"
	"strconv"

	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/postgres/internal/pgsql"
	"github.com/jackc/pgx/v5/pgtype"
)

// sqlSession is a session on a transaction of database/sql, a statement at a time. It works with any driver.
type sqlSession struct {
	tx           *sql.Tx
	keepsNoPlans bool        // see [keepsNoPlans]
	witness      *pgxWitness // if it is not nil, it goes with the first statement that has arguments
}

func (s sqlSession) run(ctx context.Context, statements ...*pgsql.Statement) error {
	needed := pgsql.PlanningOfAll(statements)
	if needed <= pgsql.NoSortsIfKept && s.keepsNoPlans { // each change of a setting would be a round trip
		return s.runEach(ctx, statements)
	}
	statements = pgsql.WithSettings(statements, needed)
	err := s.runEach(ctx, statements)
	if err != nil && serverError(err) == nil && pgsql.HasChangedSettings(statements, needed) { // the transaction may go on
		late, cancel := withGracePeriod(ctx)
		defer cancel()
		_ = s.send(late, &pgsql.Statement{Text: "SELECT " + pgsql.PlannerSettings[needed].Restore}, nil)
	}
	return err
}

func (s sqlSession) runEach(ctx context.Context, statements []*pgsql.Statement) error {
	for _, st := range statements {
		err := s.send(ctx, st, portableArgs(st.Args, false))
		if errors.Is(err, errNullInArray) { // nothing was sent
			err = s.sendWithNulls(ctx, st)
		}
		if err != nil {
			return explainBusySQL(ctx, s.tx, markPartitionRace(st, err))
		}
		st.Done = true
	}
	return nil
}

// sendWithNulls first makes sure that the server does not take NULL in an array for a text.
func (s sqlSession) sendWithNulls(ctx context.Context, st *pgsql.Statement) error {
	var setting string
	if err := s.tx.QueryRowContext(ctx, "SHOW array_nulls").Scan(&setting); err != nil {
		return err
	}
	if setting != "on" {
		return &store.UnusableError{Reason: "array_nulls is off, which works only with pgx's driver"}
	}
	return s.send(ctx, st, portableArgs(st.Args, true))
}

func (s sqlSession) send(ctx context.Context, st *pgsql.Statement, args []any) (err error) {
	if s.witness != nil && s.witness.first == nil && len(args) > 0 {
		s.witness.first = args[0]
		args[0] = s.witness
	}
	if st.Types == nil {
		_, err := s.tx.ExecContext(ctx, st.Text, args...)
		return err
	}
	rows, err := s.tx.QueryContext(ctx, st.Text, args...)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, rows.Close()) }()
	values := make([]any, len(st.Types))
	targets := make([]any, len(st.Types))
	for i, t := range st.Types {
		targets[i] = columnScanner{value: &values[i], kind: t}
	}
	columns, err := rows.Columns()
	if err == nil && len(columns) < len(targets) && rows.Err() == nil {
		return errBlockedByOpenRows // bun's driver has taken their rest for an earlier answer, so this is not ours
	}
	for st.Carrier != nil && len(targets) < len(columns) {
		targets = append(targets, new(sql.RawBytes))
	}
	for rows.Next() {
		if err := rows.Scan(targets...); err != nil {
			return err
		}
		st.Row = values
		if st.OnRow != nil {
			st.OnRow(values)
		}
	}
	return rows.Err()
}

// A columnScanner gives a value the type of its column. Drivers differ in what they return as bytes.
type columnScanner struct {
	value *any
	kind  driver.Type
}

// Scan implements [sql.Scanner].
func (c columnScanner) Scan(value any) error {
	raw, isBytes := value.([]byte)
	switch {
	case !isBytes:
		*c.value = value
	case c.kind == driver.Bytes:
		*c.value = append([]byte{}, raw...)
	default:
		return decode(c.value, c.kind, pgtype.TextFormatCode, append([]byte{}, raw...))
	}
	return nil
}

// portableArgs returns the arguments of a statement in forms that every driver takes.
func portableArgs(args []any, allowsNull bool) []any {
	portable := slices.Clone(args)
	for i, arg := range args {
		switch arg := arg.(type) {
		case int64:
			if arg == math.MinInt64 { // a driver that writes it into the statement would have its digits cast without the sign
				portable[i] = strconv.FormatInt(arg, 10)
			}
		case []*int64:
			portable[i] = sqlArray[*int64]{arg, allowsNull}
		case []*string:
			portable[i] = sqlArray[*string]{arg, allowsNull}
		case [][]byte:
			portable[i] = sqlArray[[]byte]{arg, allowsNull}
		}
	}
	return portable
}

// A sqlArray is an array that pgx encodes itself. Other drivers ask for its text.
type sqlArray[T *int64 | *string | []byte] struct {
	pgtype.FlatArray[T]
	allowsNull bool
}

var errNullInArray = errors.New("postgres: an array has a NULL")

// Value implements [sqldriver.Valuer].
func (a sqlArray[T]) Value() (sqldriver.Value, error) {
	text := []byte{'{'}
	for i, element := range a.FlatArray {
		if i > 0 {
			text = append(text, ',')
		}
		switch {
		case element != nil:
			text = appendElement(text, element)
		case a.allowsNull:
			text = append(text, "NULL"...)
		default:
			return nil, errNullInArray
		}
	}
	return string(append(text, '}')), nil
}

func appendElement(text []byte, element any) []byte {
	switch element := element.(type) {
	case *int64:
		return strconv.AppendInt(text, *element, 10)
	case *string:
		return pgsql.AppendQuoted(text, *element)
	}
	return pgsql.AppendQuoted(text, `\x`+hex.EncodeToString(element.([]byte)))
}
