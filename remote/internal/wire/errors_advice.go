package wire

import (
	"strings"

	pb "github.com/countersign/countersign/remote/internal/gen/countersignv1"
)

// advice is for the problems whose remedy in the core names Go's API. It is found by the beginning of a problem. The Go client makes
// its errors from their details, and so keeps the core's remedies.
var advice = []struct{ problem, remedy string }{
	{"event store is empty", `a scope or a namespace needs its field eventStore, which is usually "default"`},
	{"namespace is empty", "set the field namespace of the scope, or the field name of the namespace"},
	{"trigger is empty", `name the job kind, such as "send-invoice"`},
	{"idempotency id is empty", `set idempotencyId to an id from your data, such as "order-42"`},
	{"occurrence id is not a SHA-256", "pass the id that RecordOccurrence has returned, and not the idempotency id"},
	{"it is not JSON: ", "set payload to an object, such as {}, or to a string with JSON text"},
	{"flow's name is empty", `set flow to the name of the flow, such as "checkout"`},
	{"flow's id is empty", `set flowId to the idempotency id with which it was started, such as "order-42"`},
	{"signal's name is empty", `set signal to the name that the flow waits for, such as "paid"`},
	{"signal's id is empty", "set signalId to an id that is the same when you repeat the call, such as that of your job"},
	{"signal is not JSON", "set payload to an object, such as {}, or to a string with JSON text"},
	{"attempt limit is not between ", "correct attempts in the definition, or leave it out"},
	{"limit of live leases is not between ", "correct concurrency in the definition, or leave it out"},
	{"rate limit's ", `write it as in {"count": 10, "period": "1s"}`},
	{"record has both a delay and a time", "set either delay or notBefore"},
	{"record is to replace another one, and has no unique key", "set uniqueKey together with replace"},
}

// advised returns the message of a typed error with a remedy that a caller in any language can follow.
func advised(detail *pb.Error, message string) string {
	problem := detail.GetMalformed().GetField() + " " + detail.GetMalformed().GetReason()
	if violations := detail.GetPayloadInvalid().GetViolations(); len(violations) == 1 {
		problem = violations[0].GetMessage()
	}
	for _, a := range advice {
		if end := strings.LastIndex(message, problem); end >= 0 && strings.HasPrefix(problem, a.problem) {
			return message[:end] + problem + "; " + a.remedy
		}
	}
	return message
}
