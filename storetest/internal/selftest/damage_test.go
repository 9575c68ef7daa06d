package selftest

import (
	"bytes"
	"context"
	"encoding/json"
	"maps"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/storetest/internal/cases/results"
	"github.com/countersign/countersign/storetest/internal/deep"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// A harm is a way to damage one part of a result. It returns the damaged value and leaves v as it is.
type harm func(v reflect.Value) any

// largestBytes are the limits of user bytes, by the name of their field.
var largestBytes = map[string]int{
	"Bytes":       durable.MaxPayloadBytes,
	"Content":     eventlog.MaxEventBytes - 8<<10, // the other fields count too
	"Payload":     occurrence.MaxPayloadBytes,
	"Response":    receipt.MaxResponseBytes,
	"Answer":      once.MaxAnswerBytes,
	"Fingerprint": 256,
	"Schema":      5000,
	"Body":        5000,
}

func cutAt(n int) harm {
	return func(v reflect.Value) any { return v.Slice(0, min(v.Len(), n)).Interface() }
}

func compacted(v reflect.Value) any {
	var out bytes.Buffer
	if v.Len() == 0 || json.Compact(&out, v.Bytes()) != nil {
		return v.Interface()
	}
	return out.Bytes()
}

func reversed(v reflect.Value) any {
	c := deep.CopyOf(v)
	swap := reflect.Swapper(c.Interface())
	for i := range c.Len() / 2 {
		swap(i, c.Len()-1-i)
	}
	return c.Interface()
}

// harmsOf returns the ways to damage the part of a result at a path, by their names.
func harmsOf(path string, t reflect.Type) map[string]harm {
	all := map[string]harm{"zeroed": func(reflect.Value) any { return reflect.Zero(t).Interface() }}
	switch {
	case t == reflect.TypeFor[time.Time]():
		all["rounded"] = func(v reflect.Value) any { return v.Interface().(time.Time).Truncate(time.Millisecond) }
	case t == reflect.TypeFor[string]():
		all["cut"] = cutAt(255)
	case t == reflect.TypeFor[[]byte]():
		all["compacted"] = compacted
		all["cut"] = cutAt(max(0, largestBytes[path[strings.LastIndex(path, ".")+1:]]-1))
	case t.Kind() == reflect.Slice:
		all["reversed"] = reversed
		all["without its last"] = func(v reflect.Value) any { return cutAt(max(1, v.Len()-1))(v) }
	case t.Kind() == reflect.Interface, t.Kind() == reflect.Struct && deep.ExportedFields(t) != nil:
		return nil
	}
	return all
}

// eachPart calls f with a settable value and all its parts. Elements have the path of their list and "[]".
func eachPart(path string, v reflect.Value, f func(path string, part reflect.Value)) {
	f(path, v)
	switch v.Kind() {
	case reflect.Pointer:
		if !v.IsNil() {
			eachPart(path, v.Elem(), f)
		}
	case reflect.Slice:
		for i := 0; i < v.Len() && v.Type() != reflect.TypeFor[[]byte](); i++ {
			eachPart(path+"[]", v.Index(i), f)
		}
	case reflect.Struct:
		for _, field := range deep.ExportedFields(v.Type()) {
			if field.Name != "Settlement" && field.Name != "Message" { // see reply.Settled and text
				eachPart(path+"."+field.Name, v.Field(field.Index), f)
			}
		}
	}
}

func settable(v any) reflect.Value {
	s := reflect.New(reflect.TypeOf(v)).Elem()
	s.Set(reflect.ValueOf(v))
	return s
}

// damages has the harms that no comparison has noticed yet, by path.
type damages struct {
	open    map[string]map[string]harm
	noticed int
}

// require adds all harms to all parts that a type can have.
func (d *damages) require(root string, t reflect.Type) {
	eachPossiblePart(root, t, func(path string, part reflect.Value) {
		if _, known := d.open[path]; !known {
			d.open[path] = harmsOf(path, part.Type())
		}
	})
}

// eachPossiblePart is like eachPart for a value of a type in which no pointer or list is empty.
func eachPossiblePart(root string, t reflect.Type, f func(path string, part reflect.Value)) {
	eachPart(root, reflect.New(t).Elem(), func(path string, part reflect.Value) {
		f(path, part)
		switch part.Kind() {
		case reflect.Pointer:
			part.Set(reflect.New(part.Type().Elem()))
		case reflect.Slice:
			part.Set(reflect.MakeSlice(part.Type(), 1, 1))
		}
	})
}

// try applies each open harm that changes the value to a copy, and asks whether that is noticed.
func (d *damages) try(root string, value any, isNoticed func(damaged any) bool) {
	eachPart(root, settable(value), func(path string, part reflect.Value) {
		for name, apply := range d.open[path] {
			if part.IsZero() || reflect.DeepEqual(apply(part), part.Interface()) {
				continue
			}
			broken := settable(deep.Clone(value))
			eachPart(root, broken, func(at string, v reflect.Value) {
				if at == path {
					v.Set(reflect.ValueOf(apply(v)))
				}
			})
			if isNoticed(broken.Interface()) {
				delete(d.open[path], name)
				d.noticed++
			}
		}
	})
}

// The scripts of group "results" must notice each single damage to each field of each method's
// result, on a handle and in a transaction, and to each field of the errors that they provoke. They
// must also notice a store that ignores a field of a read's request, or misses a bound by one. The
// methods and fields come from the types, so a new one fails here until a script fills it.
func TestEveryDamageIsNoticed(t *testing.T) {
	tier.Thorough(t)
	d := damages{open: map[string]map[string]harm{}}
	uncalled := map[string]bool{}
	for prefix, receiver := range map[string]reflect.Type{"db.": reflect.TypeFor[*memory.Store](), "tx.": reflect.TypeFor[*memory.Tx]()} {
		for m := range receiver.Methods() {
			uncalled[prefix+m.Name] = true
			if m.Type.NumOut() == 2 {
				d.require(prefix+m.Name, m.Type.Out(0))
			}
			if readMethod.MatchString(m.Name) && m.Type.NumIn() == 3 {
				d.requireRequest(prefix+m.Name, m.Type.In(2))
			}
		}
	}
	d.require("db.ObserveOccurrences", reflect.TypeFor[occurrence.Snapshot]())

	inspect := func(p *results.Pair, c results.Call, via results.Route, got results.Reply, differs func(results.Reply) string) {
		root := "db." + c.Method
		if via == results.InTransaction {
			root = "tx." + c.Method
		}
		delete(uncalled, root)
		if readMethod.MatchString(c.Method) && len(c.Args) == 1 {
			d.tryRequest(root, c.Args[0], func(misread any) bool {
				return differs(p.Tested.Send(p.Context(), results.Call{Method: c.Method, Args: []any{misread}}, via)) != ""
			})
		}
		if got.Value != nil {
			d.try(root, got.Value, func(damaged any) bool {
				r := deep.Clone(got)
				r.Value = damaged
				return differs(r) != ""
			})
		}
		for i, e := range got.Errors {
			if e.Fields == nil {
				continue
			}
			d.require(root+"!"+e.Type, reflect.TypeOf(e.Fields))
			d.try(root+"!"+e.Type, e.Fields, func(damaged any) bool {
				r := deep.Clone(got)
				r.Errors[i].Fields = damaged
				return differs(r) != ""
			})
		}
	}
	for _, s := range results.Scripts {
		if s.Name == "large_pages" { // it has no fields of its own, and its replies are slow to damage
			continue
		}
		s.EachPair(t, memoryHarness(), func(p *results.Pair) {
			p.Inspect = func(c results.Call, via results.Route, got results.Reply, differs func(results.Reply) string) {
				inspect(p, c, via, got, differs)
			}
			s.Run(p)
		})
	}

	missed := slices.Collect(maps.Keys(uncalled))
	for path, harms := range d.open {
		for name := range harms {
			missed = append(missed, path+" "+name)
		}
	}
	t.Logf("%d damages are noticed, %d need an excuse", d.noticed, len(missed))
	for _, pattern := range excusedDamages {
		before := len(missed)
		missed = slices.DeleteFunc(missed, regexp.MustCompile(pattern).MatchString)
		if len(missed) == before {
			t.Errorf("nothing needs the excuse %s", pattern)
		}
	}
	slices.Sort(missed)
	for _, one := range missed {
		t.Errorf("not noticed: %s", one)
	}
}

// memoryHarness opens package memory itself, with all its optional interfaces.
func memoryHarness() suite.Harness {
	return suite.Harness{New: func(suite.T) suite.Opener {
		medium := memory.NewMedium()
		return func(_ context.Context, o suite.OpenOptions) (suite.Backend, error) {
			return memory.OpenWith(medium, &memory.Options{Clock: o.Clock, Telemetry: o.Telemetry, Keys: o.Keys}), nil
		}
	}}
}

// excusedDamages match what the scripts can't or need not notice.
var excusedDamages = []string{
	// Other cases call these. Record is RecordOccurrences for one job, and a transaction can't observe.
	`\.(Atomically|InTx|Close|Telemetry|Record|SubjectKey.*)$`,
	`\btx\.ObserveOccurrences\b`,
	`^tx\.SendMessages$`,      // group "messages"
	`\.(Signal|Cancel)Flow\b`, // group "flows"
	`\.WakeEffect$`,           // it returns no fields, and package ops tests it

	// A backend's transactions need not have its optional interfaces.
	`^tx\.(BuildIndex|ConfigureLimitKey|DropObserver|EraseAnswer|EraseOccurrence|WakeOccurrence)`,
	`\btx\.(Read|Save)StateCheckpoint`,
	`\btx\.FindUniqueKey`,

	// A job that waits has no lease, and one that was given up is not observed.
	`\.WakeOccurrence\.LeaseUntil`,
	`\.ObserveOccurrences\..*GivenUpAt`,

	// Only the steps of flows set it, and the scripts run no flows.
	`\.UncountedAttempts\b`,

	// Only the claims of a server get these.
	`\.Lease\.WithoutFlows `,
	`\.ClaimOccurrences\[]\.AttemptLimit `,

	// These fields of requests are hints, which a store may ignore.
	`\.(LoadOwner\.Unconfirmed|ReadEvents\.SkipsUnlisted|ObserveOccurrences\.BeforeSnapshot) `,

	// A store may leave out the heads, and a projection then reads its owners.
	`\.ReadEvents\.(WithHeads|Heads)\b`,

	// It only saves reads. A store may return all receipts.
	`\.OnlyCurrentRound `,

	// OmitBefore only saves reads too. A ledger may ignore it.
	`\.ListRefusedDeliveries\.OmitBefore `,

	// See isOutsideTheModel in package deep.
	`\.(FailingSince|WaitReason|ClaimedAt|EarlierAttempts)\b`,

	// This one returns no fields, and takes a key store, which a script can't copy.
	`\.ConfirmKeyStore$`,

	// Each store chooses the steps of an erasure, so the reference can't tell what is unfinished.
	`\.ListErasures.`,

	// Only retention.Run is told how long to wait, and the scripts delete no ids of jobs.
	`\.Prune\.Wait `,

	// These fields of requests don't change the reply. A cursor already lies after Since.
	`\.ObserveOccurrences\.Period `,
	`^later page: .*\.ListActs\.Since `,

	// The contract promises no order.
	`\.(ClaimEffects|ListQueues) reversed`,

	// These texts are short, and most are chosen by the store.
	`(Occurrences?|Lease|Quarantined)\b.*\.(ID|GlobalID|Key\.Occurrence) cut`,
	`\.(Publications\[]\.ID|Next|Keyword|Pointer|Cron|TimeZone|All\[]\.Kind) cut`,
	`\.(AdmitDelivery|ClaimOccurrences\[]|Publications\[])\.Label cut`, // two hashes

	// These methods share a type with others, and leave these fields of it empty.
	`\.(Cancel|Complete|Erase)Occurrence\.(DueAt|LeaseUntil) `,
	`\.(FailOccurrence|ReleaseOccurrence|RetryQuarantined)\.LeaseUntil `,
	`\.(CancelOccurrence|ReleaseOccurrence|RenewLease|RetryQuarantined)\.Already `,
	`\.RenewLease\.DueAt `,
	`\.AdvanceFence\.(Closed|Erased) `,
	`\.RetryPartition\.(Attempts|Quarantined) `,
	`\.ListEffects\[]\.Receipt\.Payload\.`,
	`\.ListOccurrences\.Occurrences\[]\.Receipts`,
	`\.ObserveOccurrences\.Occurrences\[]\.(CancelledBy|EndedAt)`,
	`\.RecordEvidence\.Record\.Anomalies `,
	`\.Key\.PublishedNow `,
}
