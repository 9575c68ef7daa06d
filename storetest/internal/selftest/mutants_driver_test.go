package selftest

import (
	"bytes"
	"context"
	"errors"
	"math"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode/utf16"

	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/storetest/internal/drivers"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// A driverMutant is a driver with one fault.
type driverMutant struct {
	name  string
	found string // the case of RunDriver that must find it
	says  string // a part of the failure
	fresh func() drivers.OpenDriver
}

var driverMutants = slices.Concat(rowWriteMutants, queryMutants, columnMutants, uniqueIndexMutants, bodyMutants, crashingDrivers, serverMutants, guessMutants, purgeMutants, sizeMutants)

// The cases of RunDriver that many mutants name.
const (
	inWrites      = "writes_change_only_their_rows"
	inQueries     = "queries_follow_their_options"
	inOneCall     = "reads_of_one_call_stay_apart"
	inIntegers    = "integers_have_64_bits"
	inTexts       = "texts_are_compared_byte_by_byte"
	inBytes       = "bytes_are_compared_byte_by_byte"
	inLongestKeys = "longest_keys_are_kept"
	inLargeValues = "large_values_are_kept"
	inKeyColumns  = "columns_of_a_key_stay_apart"
	inManyRows    = "calls_take_many_rows"
	inUniqueKeys  = "row_that_exists_is_not_inserted"
	inUniqueIndex = "unique_indexes_refuse_a_second_row"
	inFailedBody  = "error_of_the_body_writes_nothing"
	inDriverClock = "time_has_microseconds"
	inOneState    = "reads_are_one_state"
)

func withWrites(hook writeHook) func() drivers.OpenDriver { return brokenDriver{writes: hook}.fresh }

func leavingOut(kind driver.Kind) func() drivers.OpenDriver {
	return withWrites(eachRowOf(kind, func(ctx context.Context, tx driver.Tx, t *driver.Table, row []any) error {
		if row[0] == "id" || row[0] == "backfill" { // of the store, which the cases delete before they begin
			return tx.Write(ctx, drivers.RowWrite(kind, t, row))
		}
		return nil
	}))
}

var insertsByPut = eachWrite(func(w *driver.Write) {
	if w.Kind == driver.Insert {
		w.Kind = driver.Put
	}
})

// deletingWhere makes DeleteAll delete the rows whose first column matches.
func deletingWhere(matches func(stored, given string) bool) func() drivers.OpenDriver {
	return brokenDriver{deletes: func(ctx context.Context, tx driver.Tx, t *driver.Table, key []any) (int, error) {
		given, isText := key[0].(string)
		if !isText || len(key) > 1 {
			return tx.DeleteAll(ctx, t, key...)
		}
		all := drivers.ScanOf(t, nil)
		err := tx.Read(ctx, all)
		rows := slices.DeleteFunc(slices.Collect(slices.Chunk(all.Found.Values, len(t.Columns))), func(row []any) bool { return !matches(row[0].(string), given) })
		return len(rows), errors.Join(err, tx.Write(ctx, drivers.RowWrite(driver.Delete, t, rows...)))
	}}.fresh
}

var rowWriteMutants = []driverMutant{
	{"leaves out new rows", inWrites, "misses the row", leavingOut(driver.Insert)},
	{"leaves out puts", inWrites, "Put must insert", leavingOut(driver.Put)},
	{"leaves out updates", inWrites, "Update must set", leavingOut(driver.Update)},
	{"leaves out deletions", inWrites, "Delete must", leavingOut(driver.Delete)},
	{"keeps a value when a put has none", inWrites, "also to nil", withWrites(eachRowOf(driver.Put, func(ctx context.Context, tx driver.Tx, t *driver.Table, row []any) error {
		row = slices.Clone(row)
		for c, old := range conflictOf(ctx, tx, t, row) {
			if row[c] == nil {
				row[c] = old
			}
		}
		return tx.Write(ctx, drivers.RowWrite(driver.Put, t, row))
	}))},
	{"sets columns in the order of the table", inWrites, "in that order", withWrites(eachWrite(func(w *driver.Write) {
		if w.Table.Name == "event_stores" {
			w.Set = slices.Sorted(slices.Values(w.Set))
		}
	}))},
	{"deletes by the first column of the key", inWrites, "whole keys", withWrites(eachRowOf(driver.Delete, func(ctx context.Context, tx driver.Tx, t *driver.Table, key []any) error {
		_, err := tx.DeleteAll(ctx, t, key[0])
		return err
	}))},
	{"sorts the writes of a call", inWrites, "in their order", withWrites(func(ctx context.Context, tx driver.Tx, writes []driver.Write) error {
		slices.SortStableFunc(writes, func(a, b driver.Write) int { return int(b.Kind) - int(a.Kind) })
		return tx.Write(ctx, writes...)
	})},
	{"converts its rows in place", inWrites, "in place", withWrites(func(ctx context.Context, tx driver.Tx, writes []driver.Write) error {
		defer clear(writes[0].Values)
		return tx.Write(ctx, writes...)
	})},
	{"replaces columns that it does not know", "columns_of_later_releases_are_kept", "replaces the whole row", withWrites(eachRowOf(driver.Put, func(ctx context.Context, tx driver.Tx, t *driver.Table, row []any) error {
		whole := drivers.EngineTable(t.Name)
		return tx.Write(ctx, drivers.RowWrite(driver.Put, whole, slices.Concat(row, make([]any, len(whole.Columns)-len(row)))))
	}))},
	{"has a limit of parameters", inManyRows, "limits parameters", withWrites(func(ctx context.Context, tx driver.Tx, writes []driver.Write) error {
		if len(writes[0].Values) > math.MaxUint16 {
			return errors.New("too many placeholders")
		}
		return tx.Write(ctx, writes...)
	})},
	{"counts deleted rows wrongly", inKeyColumns, "count the rows", brokenDriver{deletes: func(ctx context.Context, tx driver.Tx, t *driver.Table, key []any) (int, error) {
		n, err := tx.DeleteAll(ctx, t, key...)
		return min(n, 1), err
	}}.fresh},
	{"deletes by a prefix", inKeyColumns, "not a prefix", deletingWhere(strings.HasPrefix)},
	{"deletes by a pattern", inKeyColumns, "LIKE", deletingWhere(func(stored, given string) bool {
		prefix, isPattern := strings.CutSuffix(given, "%")
		return stored == given || isPattern && strings.HasPrefix(stored, prefix)
	})},
	{"cuts the key of a DeleteAll", inKeyColumns, "whole values", deletingWhere(func(stored, given string) bool { return stored == given[:min(len(given), 512)] })},
	{"joins the columns of a key", inKeyColumns, "separator", reading(nil, func(r *driver.Read) {
		joined := func(row []any) string { return drivers.TextOf(row[0]) + "#" + drivers.TextOf(row[1]) }
		if r.Table.Name == "answers" {
			rows := slices.Collect(slices.Chunk(r.Found.Values, r.Found.Width))
			slices.SortFunc(rows, func(a, b []any) int { return strings.Compare(joined(a), joined(b)) })
			r.Found.Values = slices.Concat(rows...)
		}
	})},
	{"loses a put in a mix of writes", "random_writes_and_reads_follow_the_model", "after other writes", leavingOut(driver.Put)},
}

func keepRows(r *driver.Read, n int) {
	r.Found.Values = r.Found.Values[:min(n, r.Found.Len())*r.Found.Width]
}

func sortLookUps(r *driver.Read) {
	rows := slices.Collect(slices.Chunk(r.LookUps.Values, r.LookUps.Width))
	slices.SortFunc(rows, driver.Compare)
	r.LookUps.Values = slices.Concat(rows...)
}

// readApart sends each look-up as a statement of its own, or each read.
func readApart(isEachLookUp, isInTx bool) func() drivers.OpenDriver {
	return func() drivers.OpenDriver {
		open := onServer(isSoundServer)() // its transactions overlap
		return func(ctx context.Context) (driver.Driver, error) {
			db, err := open(ctx)
			return &brokenDriver{Driver: db, reads: func(ctx context.Context, db driver.Reader, reads []*driver.Read) error {
				if _, isTx := db.(driver.Tx); isTx != isInTx || isEachLookUp && len(reads) > 1 {
					return db.Read(ctx, reads...)
				}
				for _, r := range reads {
					r.Found = driver.Rows{Width: len(r.Shown())}
					size := len(r.LookUps.Values)
					if isEachLookUp {
						size = r.LookUps.Width
					}
					for values := range slices.Chunk(r.LookUps.Values, size) {
						part := drivers.LookUp(r.Query, values...)
						if err := db.Read(ctx, part); err != nil {
							return err
						}
						r.Found.Values = append(r.Found.Values, part.Found.Values...)
						runtime.Gosched()
					}
				}
				return nil
			}}, err
		}
	}
}

var queryMutants = []driverMutant{
	{"answers look-ups in the order of the index", inQueries, "order of the look-ups", reading(sortLookUps, nil)},
	{"finds the rows of a repeated look-up once", inQueries, "given twice", reading(func(r *driver.Read) {
		if last := r.LookUps.Len() - 1; last > 0 && drivers.IsSameRow(r.LookUps.Row(0), r.LookUps.Row(last)) {
			r.LookUps.Values = r.LookUps.Values[:last*r.LookUps.Width]
		}
	}, nil)},
	{"compares only the first column of a cursor", inQueries, "(a, b) > (x, y)", reading(func(r *driver.Read) {
		if r.After > 1 {
			var values []any
			for i := range r.LookUps.Len() {
				values = append(values, r.LookUps.Row(i)[:r.Equal+1]...)
			}
			r.After, r.LookUps = 1, driver.Rows{Width: r.Equal + 1, Values: values}
		}
	}, nil)},
	{"finds the row of the cursor", inQueries, "not the row of the cursor", reading(func(r *driver.Read) {
		if r.Equal > 0 {
			r.After = 0
		}
	}, nil)},
	{"ignores the limit", inQueries, "Read.Limit", reading(func(r *driver.Read) { r.Limit = 0 }, nil)},
	{"has one limit for all look-ups", inQueries, "for each look-up", reading(nil, func(r *driver.Read) {
		if r.Limit > 0 {
			keepRows(r, r.Limit)
		}
	})},
	{"ignores Descending", inQueries, "Query.Descending reverses", reading(func(r *driver.Read) { r.Descending = false }, nil)},
	{"ignores Descending after a cursor", inQueries, "After still finds the greater rows", reading(func(r *driver.Read) { r.Descending = r.Descending && (r.After == 0 || r.Equal == 0) }, nil)},
	{"does not merge look-ups", inQueries, "Query.Merged sorts", reading(func(r *driver.Read) { r.Merged = false }, nil)},
	{"merges only upwards", inQueries, "Merged must follow", reading(func(r *driver.Read) { r.Descending = r.Descending && !r.Merged }, nil)},
	{"ignores the limit of a merged read", inQueries, "all look-ups together", reading(func(r *driver.Read) {
		if r.Merged {
			r.Limit = 0
		}
	}, nil)},
	{"finds nothing that is Durable", inQueries, "Durable", reading(nil, func(r *driver.Read) {
		if r.Durable {
			keepRows(r, 0)
		}
	})},
	{"ignores the limit of a lock", inQueries, "Lock must follow", reading(func(r *driver.Read) {
		if r.Lock {
			r.Limit = 0
		}
	}, nil)},
	{"ignores MaxBytes", inQueries, "Query.MaxBytes ends", reading(func(r *driver.Read) { r.MaxBytes = 0 }, nil)},
	{"leaves out the row that exceeds MaxBytes", inQueries, "Query.MaxBytes ends", reading(nil, func(r *driver.Read) {
		if r.Cut() {
			keepRows(r, r.Found.Len()-1)
		}
	})},
	{"stops when it reaches MaxBytes", inQueries, "exactly", reading(func(r *driver.Read) {
		if r.MaxBytes > 1 {
			r.MaxBytes--
		}
	}, nil)},
	{"stops before Until", inQueries, "Read.Until", reading(nil, func(r *driver.Read) {
		if r.Until != nil {
			rows := slices.Collect(slices.Chunk(r.Found.Values, r.Found.Width))
			r.Found.Values = slices.Concat(slices.DeleteFunc(rows, func(row []any) bool { return row[r.Order()[r.Equal]].(int64) >= r.Until[0] })...)
		}
	})},
	{"takes the first Until for all look-ups", inQueries, "Read.Until", reading(nil, func(r *driver.Read) {
		if r.Until != nil {
			rows := slices.Collect(slices.Chunk(r.Found.Values, r.Found.Width))
			r.Found.Values = slices.Concat(slices.DeleteFunc(rows, func(row []any) bool { return row[r.Order()[r.Equal]].(int64) > r.Until[0] })...)
		}
	})},
	{"takes Below for a lower bound", inQueries, "Read.Below", reading(nil, func(r *driver.Read) {
		if r.Below != nil {
			rows := slices.Collect(slices.Chunk(r.Found.Values, r.Found.Width))
			r.Found.Values = slices.Concat(slices.DeleteFunc(rows, func(row []any) bool { return row[r.Order()[r.Equal]].(string) < r.Below[0] })...)
		}
	})},
	{"ignores Index.Without", inWrites, "Index.Without", withWrites(eachWrite(func(w *driver.Write) {
		w.Table = new(*w.Table)
		w.Table.Indexes = slices.Clone(w.Table.Indexes)
		for i, x := range w.Table.Indexes {
			w.Table.Indexes[i] = &driver.Index{Name: x.Name, Columns: x.Columns, Unique: x.Unique}
		}
	}))},
	{"does not see its own writes", inQueries, "its own writes", brokenDriver{transact: func(ctx context.Context, db driver.Driver, body drivers.TxBody) error {
		return db.Transact(ctx, func(ctx context.Context, tx driver.Tx) error {
			outside := &brokenDriver{reads: func(ctx context.Context, _ driver.Reader, reads []*driver.Read) error { return db.Read(ctx, reads...) }}
			return body(ctx, &brokenTx{tx, outside})
		})
	}}.fresh},
	{"does not reset Found", inOneCall, "reset Found", brokenDriver{reads: func(ctx context.Context, db driver.Reader, reads []*driver.Read) error {
		before := reads[0].Found.Values
		err := db.Read(ctx, reads...)
		reads[0].Found.Values = slices.Concat(before, reads[0].Found.Values)
		return err
	}}.fresh},
	{"passes over a read without look-ups", inOneCall, "without look-ups", brokenDriver{reads: func(ctx context.Context, db driver.Reader, reads []*driver.Read) error {
		return db.Read(ctx, slices.DeleteFunc(reads, func(r *driver.Read) bool { return r.LookUps.Len() == 0 })...)
	}}.fresh},
	{"fetches only the first page", inManyRows, "every page", reading(nil, func(r *driver.Read) { keepRows(r, 2000) })},
	{"counts MaxBytes for each statement", inManyRows, "only within each of them", reading(func(r *driver.Read) { r.MaxBytes *= 1 + r.LookUps.Len()/1000 }, nil)},
	{"uses its buffer again", "memory_is_not_shared", "RawBytes", func() drivers.OpenDriver {
		buffer := make([]byte, 8)
		return reading(nil, func(r *driver.Read) {
			for i, v := range r.Found.Values {
				if b, ok := v.([]byte); ok && r.Single() {
					r.Found.Values[i] = append(buffer[:0], b...)
				}
			}
		})()
	}},
	{"returns bytes that it keeps", "memory_is_not_shared", "keeps a []byte", func() drivers.OpenDriver {
		cache := map[string][]byte{}
		return finding(func(v any) any {
			b, ok := v.([]byte)
			if !ok {
				return v
			}
			if cache[string(b)] == nil {
				cache[string(b)] = b
			}
			return cache[string(b)]
		})()
	}},
	{"has a state for each read", inOneState, "one call of Read, with 3 reads", readApart(false, false)},
	{"has a state for each look-up", inOneState, "one call of Read, with 1 reads", readApart(true, false)},
	{"has a state for each read of a transaction", inOneState, "one call of Tx.Read", readApart(false, true)},
}

func cutTo[V string | []byte](size int) func(V) any {
	return func(v V) any { return v[:min(len(v), size)] }
}

var columnMutants = []driverMutant{
	{"keeps integers as floating-point numbers", inIntegers, "floating point", storing("history.committed_at", func(n int64) any { return int64(float64(n)) })},
	{"has a column of 32 bits", inIntegers, "32 bits", storing("occurrences.ended_at", func(n int64) any { return int64(int32(n)) })},
	{"returns zero for no value", inWrites, "no value", reading(nil, func(r *driver.Read) {
		for i, v := range r.Found.Values {
			if v == nil && r.Table.Columns[r.Shown()[i%r.Found.Width]].Type == driver.Integer {
				r.Found.Values[i] = int64(0)
			}
		}
	})},
	{"takes an empty text for no value", inTexts, "an empty value", storing("events.subject", func(text string) any {
		if text == "" {
			return nil
		}
		return text
	})},
	{"ignores the case of one key", inTexts, "collation", storing("failed_attempts.message_id", func(text string) any { return strings.ToLower(text) })},
	{"ignores the case of look-ups", inTexts, "collation", asking(func(_ driver.Column, text string) string { return strings.ToLower(text) })},
	{"ignores trailing spaces", inTexts, "trailing spaces", asking(func(_ driver.Column, text string) string { return strings.TrimRight(text, " ") })},
	{"trims a text", inTexts, "trimmed or padded", storing("acts.reason", func(text string) any { return strings.TrimRight(text, " ") })},
	{"normalises accents", inTexts, "accents", storing("", func(text string) any { return strings.ReplaceAll(text, "a\u0308", "\u00e4") })},
	{"has no characters of four bytes", inTexts, "characters were replaced", storing("store.value", func(text string) any { return strings.ReplaceAll(text, "😀", "?") })},
	{"sorts without letter case", inTexts, "order is wrong", sorting(strings.ToLower)},
	{"sorts as UTF-16", inTexts, "order is wrong", sorting(func(text string) string {
		var units []byte
		for _, unit := range utf16.Encode([]rune(text)) {
			units = append(units, byte(unit>>8), byte(unit))
		}
		return string(units)
	})},
	{"ends bytes at a NUL", inBytes, "NUL", storing("snapshots.bytes", func(b []byte) any { return bytes.Split(b, []byte{0})[0] })},
	{"keeps bytes as text", inBytes, "no UTF-8", storing("", func(b []byte) any { return bytes.ToValidUTF8(b, []byte("?")) })},
	{"cuts all texts", inLongestKeys, "too short", storing("", cutTo[string](32))},
	{"has 512 bytes for a tag", inLongestKeys, "too short", storing("event_tags.tag", cutTo[[]byte](512))},
	{"has a column that is one byte too short", inLongestKeys, "cut off", storing("occurrences.worker", cutTo[string](511))},
	{"sorts by a prefix", inLongestKeys, "only a prefix", sorting(func(text string) string { return text[:min(len(text), 1024)] })},
	{"cuts look-ups to their column", inLongestKeys, "must not be cut", asking(func(c driver.Column, text string) string { return text[:min(len(text), c.MaxBytes)] })},
	{"has a BLOB column", inLargeValues, "cut off", storing("answers.answer", cutTo[[]byte](math.MaxUint16))},
	{"has a limit for all values", inLargeValues, "too short", storing("", cutTo[[]byte](2<<20))},
}

// withoutUnique writes as if an index were not unique.
func withoutUnique(name string) func() drivers.OpenDriver {
	return withWrites(func(ctx context.Context, tx driver.Tx, writes []driver.Write) error {
		for _, w := range writes {
			err := tx.Write(ctx, w)
			if err != nil && !slices.ContainsFunc(w.Table.Indexes, func(x *driver.Index) bool { return x.Name == name }) {
				return err
			}
			if err != nil {
				lax := *w.Table
				lax.Indexes = nil
				return tx.Write(ctx, driver.Write{Change: &driver.Change{Kind: w.Kind, Table: &lax, Set: w.Set}, Rows: w.Rows})
			}
		}
		return nil
	})
}

var uniqueIndexMutants = []driverMutant{
	{"inserts by an upsert", inUniqueKeys, "Insert is an upsert", withWrites(insertsByPut)},
	{"ignores a duplicate", inUniqueKeys, "INSERT IGNORE", withWrites(eachRowOf(driver.Insert, func(ctx context.Context, tx driver.Tx, t *driver.Table, row []any) error {
		if conflictOf(ctx, tx, t, row) != nil {
			return nil
		}
		return tx.Write(ctx, drivers.RowWrite(driver.Insert, t, row))
	}))},
	{"returns the database's error", inUniqueKeys, "error of package store", withWrites(func(ctx context.Context, tx driver.Tx, writes []driver.Write) error {
		return drivers.ReplaceError(tx.Write(ctx, writes...))
	})},
	{"lacks the first unique index", inUniqueIndex, "owners_id is missing or not unique", withoutUnique("owners_id")},
	{"lacks the last unique index", inUniqueIndex, "queues_scope is missing or not unique", withoutUnique("queues_scope")},
	{"puts with ON DUPLICATE KEY UPDATE", inUniqueIndex, "Put is an upsert", withWrites(eachRowOf(driver.Put, func(ctx context.Context, tx driver.Tx, t *driver.Table, row []any) error {
		if other := conflictOf(ctx, tx, t, row); other != nil {
			row = slices.Concat(other[:t.Key], row[t.Key:])
		}
		return tx.Write(ctx, drivers.RowWrite(driver.Put, t, row))
	}))},
	{"puts with REPLACE", inUniqueIndex, "Put is an upsert", withWrites(eachRowOf(driver.Put, func(ctx context.Context, tx driver.Tx, t *driver.Table, row []any) error {
		for other := conflictOf(ctx, tx, t, row); other != nil; other = conflictOf(ctx, tx, t, row) {
			if err := tx.Write(ctx, drivers.RowWrite(driver.Delete, t, other)); err != nil {
				return err
			}
		}
		return tx.Write(ctx, drivers.RowWrite(driver.Insert, t, row))
	}))},
	{"updates with IGNORE", inUniqueIndex, "Update is an upsert, ignores errors", withWrites(func(ctx context.Context, tx driver.Tx, writes []driver.Write) error {
		if writes[0].Kind == driver.Update {
			return nil
		}
		return tx.Write(ctx, writes...)
	})},
}

func withTransact(transact func(ctx context.Context, db driver.Driver, body drivers.TxBody) error) func() drivers.OpenDriver {
	return brokenDriver{transact: transact}.fresh
}

func withClock(clock func(now time.Time, isInTx bool) time.Time) func() drivers.OpenDriver {
	return brokenDriver{clock: clock}.fresh
}

var bodyMutants = []driverMutant{
	{"commits although the body has failed", inFailedBody, "does not roll back", withTransact(func(ctx context.Context, db driver.Driver, body drivers.TxBody) (own error) {
		_ = db.Transact(ctx, func(ctx context.Context, tx driver.Tx) error {
			own = body(ctx, tx)
			return nil
		})
		return own
	})},
	{"deletes rows although the body has failed", inFailedBody, "outside of the transaction", withTransact(func(ctx context.Context, db driver.Driver, body drivers.TxBody) error {
		again := func(context.Context, driver.Tx) error { return nil }
		remembering := &brokenDriver{deletes: func(ctx context.Context, tx driver.Tx, t *driver.Table, key []any) (int, error) {
			again = func(ctx context.Context, tx driver.Tx) error {
				_, err := tx.DeleteAll(ctx, t, key...)
				return err
			}
			return tx.DeleteAll(ctx, t, key...)
		}}
		defer func() { _ = db.Transact(ctx, again) }()
		return db.Transact(ctx, func(ctx context.Context, tx driver.Tx) error { return body(ctx, &brokenTx{tx, remembering}) })
	})},
	{"wraps the body's error", inFailedBody, "as it is", withTransact(func(ctx context.Context, db driver.Driver, body drivers.TxBody) error {
		if err := db.Transact(ctx, body); err != nil {
			return &store.UnavailableError{Err: err}
		}
		return nil
	})},
	{"does not check the context", "contexts_are_checked", "store.CheckContext", brokenDriver{ignoresContext: true}.fresh},
	{"fails after its commit if the context has ended", "contexts_are_checked", "the context has ended between two writes", withTransact(func(ctx context.Context, db driver.Driver, body drivers.TxBody) error {
		if err := db.Transact(ctx, body); err != nil {
			return err
		}
		return store.CheckContext(ctx)
	})},
	{"notifies before the commit", "notices_follow_the_commit", "until the commit", brokenDriver{notifiesAtOnce: true}.fresh},
	{"has a clock of seconds", inDriverClock, "NOW(6)", withClock(func(now time.Time, _ bool) time.Time { return now.Truncate(time.Second) })},
	{"has a clock of milliseconds in transactions", inDriverClock, "calls of Tx.Now have shown no microseconds", withClock(func(now time.Time, isInTx bool) time.Time {
		if isInTx {
			return now.Truncate(time.Millisecond)
		}
		return now
	})},
	{"reads microseconds as nanoseconds", "time_is_one_running_clock", "wrong unit", withClock(func(now time.Time, _ bool) time.Time {
		return time.Unix(now.Unix(), now.UnixMicro()%1e6)
	})},
	{"asks another clock in transactions", "time_is_one_running_clock", "Driver.Now of another handle is", withClock(func(now time.Time, isInTx bool) time.Time {
		if isInTx {
			return now.Add(time.Minute)
		}
		return now
	})},
	{"deletes the parts of all letters of a message", "delete_all_works_in_each_table", "dead_letter_parts", brokenDriver{
		deletes: func(ctx context.Context, tx driver.Tx, t *driver.Table, key []any) (int, error) {
			if t.Name == "dead_letter_parts" {
				key = key[:1]
			}
			return tx.DeleteAll(ctx, t, key...)
		},
	}.fresh},
	{"reads local time as UTC", inDriverClock, "time zone", withClock(func(now time.Time, _ bool) time.Time { return now.Add(time.Hour) })},
}

func crashInRead(context.Context, driver.Reader, []*driver.Read) error { panic("a bug in Read") }

// crashingDrivers would make a careless case panic or hang.
var crashingDrivers = []driverMutant{
	{"returns bytes for texts", inOneState, "wrong type", finding(func(v any) any {
		if text, ok := v.(string); ok {
			return []byte(text)
		}
		return v
	})},
	{"returns another type of integer", inLocks, "wrong type", finding(func(v any) any {
		if n, ok := v.(int64); ok {
			return int(n)
		}
		return v
	})},
	{"does not fill in its rows", inSkips, "not Optional", finding(func(any) any { return nil })},
	{"returns all columns", inQueries, "wrong width", reading(func(r *driver.Read) { r.Columns = nil }, nil)},
	{"does not set the width", inDeadlocks, "wrong width", reading(nil, func(r *driver.Read) { r.Found.Width = 0 })},
	{"finds nothing", inOneState, "missed a row", reading(nil, func(r *driver.Read) { r.Found = driver.Rows{} })},
	{"panics in a read", inWrites, "a bug in Read", brokenDriver{reads: crashInRead}.fresh},
	{"panics in a body that has its own goroutine", inLocks, "a bug in Read", brokenDriver{reads: crashInRead, transact: func(ctx context.Context, db driver.Driver, body drivers.TxBody) error {
		result := make(chan error)
		go func() { result <- db.Transact(ctx, body) }()
		return <-result
	}}.fresh},
	{"does not call the body", inWrites, "has not called its body", withTransact(func(context.Context, driver.Driver, drivers.TxBody) error { return nil })},
	{"gives the body no transaction", inWrites, "a context and a transaction", func() drivers.OpenDriver {
		return func(context.Context) (driver.Driver, error) { return nilTxDriver{}, nil }
	}},
	{"can't be opened", inWrites, "can't connect", func() drivers.OpenDriver {
		return func(context.Context) (driver.Driver, error) { return nil, errors.New("connection refused") }
	}},
	{"opens nothing", inWrites, "the driver <nil>", func() drivers.OpenDriver {
		return func(context.Context) (driver.Driver, error) { return nil, nil }
	}},
	{hangsInRead, inWrites, "Likely cause", brokenDriver{reads: func(ctx context.Context, _ driver.Reader, _ []*driver.Read) error {
		<-ctx.Done()
		return ctx.Err()
	}}.fresh},
	{retriesForEver, inUniqueKeys, "without end", withTransact(func(ctx context.Context, db driver.Driver, body drivers.TxBody) error {
		for ; ; time.Sleep(100 * time.Microsecond) {
			err := db.Transact(ctx, body)
			if _, isDuplicate := errors.AsType[*store.UnusableError](err); !isDuplicate {
				return err
			}
		}
	})},
}

// These mutants are found only when a case gives up waiting.
const (
	hangsInRead    = "hangs in a read"
	retriesForEver = "tries a duplicate for ever"
	ignoresBrief   = "ignores Brief"
)

type nilTxDriver struct{ driver.Driver }

func (nilTxDriver) Transact(ctx context.Context, body drivers.TxBody) error { return body(ctx, nil) }

// guessing makes guesses that compare each row with a function.
func guessing(isSame func(stored, given []any) bool) func() drivers.OpenDriver {
	return brokenDriver{guesses: func(ctx context.Context, tx driver.Tx, same []driver.Same, writes []driver.Write) (bool, error) {
		for _, s := range same {
			for i := range s.Len() {
				if !isSame(conflictOf(ctx, tx, s.Table, s.Row(i)), s.Row(i)) {
					return false, nil
				}
			}
		}
		for _, w := range writes {
			for i := 0; w.Kind == driver.Insert && i < w.Len(); i++ {
				if conflictOf(ctx, tx, w.Table, w.Row(i)) != nil {
					return false, nil
				}
			}
		}
		return true, tx.Write(ctx, writes...)
	}}.fresh
}

var guessMutants = []driverMutant{
	{"believes every guess", "guess_is_checked", "does not exist", guessing(func(_, _ []any) bool { return true })},
	{"compares no value as SQL does", "guess_is_checked", "that is right", guessing(func(stored, given []any) bool {
		return drivers.IsSameRow(stored, given) && !slices.Contains(given, nil)
	})},
	{"does not compare the last column", "guess_is_checked", "another value of held_at", guessing(func(stored, given []any) bool {
		return stored != nil && drivers.IsSameRow(stored[:len(stored)-1], given[:len(given)-1])
	})},
	{"commits a guess without its writes", "guess_meets_the_faults_of_its_commit", "want 1 rows", brokenDriver{
		guesses: func(context.Context, driver.Tx, []driver.Same, []driver.Write) (bool, error) { return true, nil }}.fresh},
	{"writes what it has not guessed", "guess_is_checked", "all or nothing", brokenDriver{
		guesses: func(ctx context.Context, tx driver.Tx, _ []driver.Same, writes []driver.Write) (bool, error) {
			return false, insertsByPut(ctx, tx, writes)
		}}.fresh},
}

// driverCaseOn returns a case of RunDriver on some driver.
func driverCaseOn(name string, fresh func() drivers.OpenDriver) suite.Case {
	at := slices.IndexFunc(drivers.Cases, func(c drivers.Case) bool { return c.Name == name })
	return suite.Case{Group: "driver", Name: name, Run: func(t suite.T, _ suite.Harness) { drivers.RunCase(t, fresh(), drivers.Cases[at].Run) }}
}

// Each broken driver is found by the case that was made for its fault, and the failure says what is wrong.
func TestBrokenDriversAreFound(t *testing.T) {
	tier.Thorough(t)
	for _, m := range driverMutants {
		t.Run(strings.ReplaceAll(m.name, " ", "_"), func(t *testing.T) {
			t.Parallel()
			ctx := t.Context()
			if m.name == hangsInRead || m.name == retriesForEver || m.name == ignoresBrief {
				ctx = suite.WithPatience(ctx, 100*time.Millisecond)
			}
			var said string
			for range 20 { // on a crowded machine, a case can take a slow transaction for one that waits
				if said = strings.Join(driverCaseOn(m.found, m.fresh).Try(ctx, suite.Harness{}).Failures, "\n"); strings.Contains(said, m.says) {
					return
				}
			}
			t.Errorf("want a failure of %s that says %q, got %q", m.found, m.says, said)
		})
	}
}

func TestEveryDriverCaseFindsAMutant(t *testing.T) {
	for _, c := range drivers.Cases {
		if !slices.ContainsFunc(driverMutants, func(m driverMutant) bool { return m.found == c.Name }) {
			t.Errorf("no mutant is made for %s", c.Name)
		}
	}
}
