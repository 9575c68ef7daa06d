package flowstore

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/receipt"
)

// A List names flows that need attention. An entry is a receipt whose key has a reserved name in the place of a job's id, so the
// entries of one trigger are one range, in the order of their jobs' numbers.
type List string

// The lists. Their names are stored format.
const (
	ListOfUnread   List = "unread"  // its entries are [UnreadEntry]
	ListOfWarnings List = "warning" // its entries are [Warning]
)

func (l List) occurrencePrefix() string { return ReservedPrefix + string(l) + ":" }

func (l List) effectPrefix() string { return "countersign/" + string(l) + "/" }

// Key returns the key of a flow's entry. number and job are those of its job.
func (l List) Key(scope countersign.Scope, trigger string, number uint64, job string) receipt.Key {
	effect := fmt.Sprintf("%s%020d/%s", l.effectPrefix(), number, job)
	return receipt.Key{Namespace: jobstep.Namespace(scope), Occurrence: l.occurrencePrefix() + trigger, Effect: effect}
}

// ParseEntryKey is the inverse of [List.Key], for each list. isEntry is false for other keys.
func ParseEntryKey(key receipt.Key) (number uint64, job string, isEntry bool) {
	if !strings.HasPrefix(key.Occurrence, ReservedPrefix) {
		return 0, "", false
	}
	for _, l := range []List{ListOfUnread, ListOfWarnings} {
		rest, isReserved := strings.CutPrefix(key.Effect, l.effectPrefix())
		if !isReserved || !strings.HasPrefix(key.Occurrence, l.occurrencePrefix()) {
			continue
		}
		digits, job, _ := strings.Cut(rest, "/")
		number, err := strconv.ParseUint(digits, 10, 64)
		return number, job, err == nil
	}
	return 0, "", false
}

// IsEntryKey reports whether a key is that of an entry in a list.
func IsEntryKey(key receipt.Key) bool {
	_, _, isEntry := ParseEntryKey(key)
	return isEntry
}
