package inspect

import (
	"regexp"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/relay"
)

// Scanned has the records that have an id, and all that they may have caused.
type Scanned struct {
	Jobs   []occurrence.ReadOccurrence
	Sent   []SentMessage         // also all those of the owners that were found
	Copies []countersign.Subject // the messages and deliveries that are named after one of those jobs or publications
	Others []countersign.Subject

	SendingTenants map[string]bool // the tenants of all outbox messages, also of those that were not found
}

// A SentMessage is an outbox message without its payload.
type SentMessage struct {
	Owner, ID              string
	Origin                 relay.Origin
	CommittedAt, NotBefore time.Time
	IsPending, IsParked    bool   // a parked message is pending, too
	Publication            string // the id that its receivers get; only ScanNames sets it
}

// Subject returns the subject of the message.
func (m SentMessage) Subject() countersign.Subject {
	return countersign.NewSubject(countersign.EffectSubject, m.Owner, m.ID)
}

// An UnlinkedMessage is a result of [Reader.ScanUnlinked].
type UnlinkedMessage struct {
	SentMessage
	Payload []byte
}

// An ErasableJob is a job without its payload, and with what only an erasure needs to know.
type ErasableJob struct {
	occurrence.Occurrence
	IsErased  bool      // a pruned job is not: it keeps the hash of its payload, and its effect receipts
	HeldUntil time.Time // the end of its lease, if it was cancelled while it ran and its worker has not given it back
	Schedule  string    // the id of the schedule whose tick it is, or ""
}

// ErasedText replaces the error of a partition or of a delivery, which would else look as if it had not failed.
const ErasedText = "erased"

// IsSeparator reports whether a character stands between the parts of a name.
func IsSeparator(r rune) bool { return !unicode.In(r, unicode.Letter, unicode.Number, unicode.Mark) }

var uuids = regexp.MustCompile(`(?i)[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}`)

// UUIDsIn returns the UUIDs in a name. The id of a publication is one.
func UUIDsIn(name string) []string {
	if strings.Count(name, "-") < 4 { // a scan asks for each row
		return nil
	}
	return uuids.FindAllString(name, -1)
}

// HasCaller reports whether a name is the id that package idempotency gives to a request of this caller.
func HasCaller(name, caller string) bool {
	return strings.HasPrefix(name, `"`) && strings.HasPrefix(name, strconv.Quote(caller)+" ")
}

// HasPart reports whether id is a name, or one or several whole parts of it. id must not be empty.
func HasPart(name, id string) bool {
	for from := 0; ; {
		at := strings.Index(name[from:], id)
		if at < 0 {
			return false
		}
		start := from + at
		end := start + len(id)
		before, _ := utf8.DecodeLastRuneInString(name[:start])
		after, _ := utf8.DecodeRuneInString(name[end:])
		beginsPart := start == 0 || IsSeparator(before)
		endsPart := end == len(name) || IsSeparator(after)
		if beginsPart && endsPart {
			return true
		}
		from = start + 1
	}
}

// ScheduleOfTick returns the id of the schedule whose tick has this idempotency id: see [occurrence.Schedule.Tick].
func ScheduleOfTick(id string) (schedule string, ok bool) {
	_, rest, _ := strings.Cut(id, "/")
	last := strings.LastIndex(rest, "/")
	if last < 0 {
		return "", false
	}
	s := occurrence.Schedule{ID: rest[:last]}
	at, err := time.Parse(time.RFC3339, rest[last+1:])
	return s.ID, err == nil && s.Tick(at).IdempotencyID == id
}
