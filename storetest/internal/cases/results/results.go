package results

import (
	"fmt"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// A Script makes methods return every field of their results and errors with a value that a
// store could damage. A pair compares them. TestEveryDamageIsNoticed says what the scripts leave out.
// The pair drops the calls whose methods the backend lacks, so a script needs only the interfaces that it is about.
type Script struct {
	Name  string
	needs []suite.Need
	Run   func(p *Pair)

	// isHeavy says that the script runs once. Others run again, with each call in a transaction.
	isHeavy bool
}

// Scripts are all scripts, in the order of their cases.
var Scripts = []Script{
	{Name: "owners", needs: []suite.Need{suite.NeedOwners}, Run: compareOwners},
	{Name: "closed_owners", needs: []suite.Need{suite.NeedOwners, suite.AnyOf(suite.NeedClosing, suite.NeedProjections, suite.NeedRetention)}, Run: compareClosedOwners},
	{Name: "tenants_of_owners", needs: []suite.Need{suite.NeedOwners}, Run: compareTenantsOfOwners},
	{Name: "effects", needs: []suite.Need{suite.NeedOwners, suite.NeedOutbox}, Run: compareEffects},
	{Name: "messages", needs: []suite.Need{suite.NeedOutbox, suite.NeedSender}, Run: compareMessages},
	{Name: "events", needs: []suite.Need{suite.NeedEvents}, Run: compareEvents},
	{Name: "receipts", needs: []suite.Need{suite.NeedReceipts}, Run: compareReceipts},
	{Name: "personal_data", needs: []suite.Need{suite.NeedEvents, suite.NeedReceipts}, Run: comparePersonalData},
	{Name: "observers", needs: []suite.Need{suite.NeedObservers}, Run: compareObservers},
	{Name: "jobs", needs: []suite.Need{suite.NeedJobs}, Run: compareJobs},
	{Name: "flows", needs: []suite.Need{suite.NeedJobs, suite.NeedFlows}, Run: compareFlows, isHeavy: true},
	{Name: "schedules", needs: []suite.Need{suite.AnyOf(suite.NeedSchedules, suite.NeedTriggers)}, Run: compareSchedules},
	{Name: "evidence", needs: []suite.Need{suite.NeedLedger}, Run: compareLedger},
	{Name: "answers", needs: []suite.Need{suite.AnyOf(suite.NeedAnswers, suite.NeedActs, suite.NeedKeyStore)}, Run: compareAnswers},
	{Name: "largest_payloads", needs: []suite.Need{suite.NeedOwners}, Run: compareLargestPayloads, isHeavy: true},
	{Name: "largest_json", needs: []suite.Need{suite.AnyOf(suite.NeedEvents, suite.NeedJobs, suite.NeedAnswers)}, Run: compareLargestJSON, isHeavy: true},
	{Name: "long_lists", needs: []suite.Need{suite.AnyOf(suite.NeedOwners, suite.NeedReceipts, suite.NeedTriggers, suite.NeedLedger, suite.NeedActs, suite.NeedAnswers)}, Run: compareLongLists, isHeavy: true},
	{Name: "large_pages", needs: []suite.Need{suite.AnyOf(suite.NeedOwners, suite.NeedEvents, suite.NeedObservers, suite.NeedQueues)}, Run: compareLargePages, isHeavy: true},
	{Name: "owner_pages", needs: []suite.Need{suite.NeedOwners}, Run: compareOwnerPages, isHeavy: true},
	{Name: "event_pages", needs: []suite.Need{suite.NeedEvents}, Run: compareEventPages, isHeavy: true},
	{Name: "partition_pages", needs: []suite.Need{suite.NeedEvents, suite.NeedObservers}, Run: comparePartitionPages, isHeavy: true},
	{Name: "job_pages", needs: []suite.Need{suite.NeedQueues}, Run: compareJobPages, isHeavy: true},
	{Name: "ledger_pages", needs: []suite.Need{suite.NeedLedger}, Run: compareLedgerPages, isHeavy: true},
	{Name: "time_ranges", needs: []suite.Need{suite.AnyOf(suite.NeedQueues, suite.NeedActs)}, Run: compareTimeRanges, isHeavy: true},
	{Name: "deadlines", needs: []suite.Need{suite.AnyOf(suite.NeedJobs, suite.NeedOutbox, suite.NeedRetention)}, Run: compareDeadlines},
}

// Cases returns a case for each script.
func Cases() []suite.Case {
	var all []suite.Case
	for _, s := range Scripts {
		all = append(all, suite.Case{Group: "results", Name: s.Name, Needs: s.needs, Run: func(t suite.T, h suite.Harness) { s.EachPair(t, h, s.Run) }})
	}
	return all
}

// EachPair calls run with the pairs that together take all routes.
func (s Script) EachPair(t suite.T, h suite.Harness, run func(p *Pair)) {
	if s.isHeavy {
		run(newPair(t, h, onHandle, onHandle, InTransaction))
		return
	}
	direct := newPair(t, h, onHandle, onHandle, onOtherHandle)
	run(direct)
	if direct.met[suite.NeedTransactions] {
		run(newPair(t, h, InTransaction, InTransaction))
	}
}

// The values that all scripts use.
var (
	scriptStart    = time.Date(2040, 1, 2, 3, 4, 5, 6_000, time.UTC) // its seconds need more than 31 bits
	scriptCause    = countersign.NewSubject(countersign.MessageSubject, "handler", sample.RandomLetters(400))
	scriptOperator = sample.LongName("operator")
	scriptReason   = sample.LongText("reason", durable.MaxReasonBytes)
	scriptSpace    = countersign.Namespace{EventStore: sample.LongName("shop"), Name: sample.LongName("eu")}
)

// inexact is the least integer that a float64 can't hold.
const inexact = 1<<53 + 1

// oddKey is in each result of oddObject.
const oddKey = "$odd.key"

// oddSchema returns a schema that allows everything, and has an oddObject where no registration warns about it.
func oddSchema(size int) []byte {
	const head, tail = ` {"default" : `, "}\n"
	return []byte(head + string(oddObject("schema", size-len(head)-len(tail))) + tail)
}

// oddObject returns a JSON object that changes if a store compacts it, sorts its keys, or encodes
// its strings or numbers again. It is padded to size bytes.
func oddObject(label string, size int) []byte {
	head := fmt.Sprintf(" {\"z\" : %q,\r\n\t%q: [1.0, 1E2, \"<\\u00e9\\/\u00e9\"], \"a\":\"", label, oddKey)
	const tail = "\" }\n"
	return []byte(head + strings.Repeat("x", max(0, size-len(head)-len(tail))) + tail)
}

func oddPayload(label string, size int) durable.Payload {
	return durable.Payload{SchemaVersion: durable.MaxVersion, CodecVersion: durable.MaxVersion - 1, Bytes: oddObject(label, size)}
}

func binaryPayload() durable.Payload { return sample.Payload(string(sample.EveryByte())) }
