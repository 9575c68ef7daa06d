package schema

import (
	"encoding/binary"
	"strconv"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/relay"
)

// The length of a column must hold for all that any release has stored in it. Backends size their columns by it, and an import refuses
// longer values. Writes are not checked against it: the checks of the requests keep it, and tests measure what is written.
//
// Most columns take the constant of such a check. This file has the lengths of values that the engine composes. These have none:
//
//   - documents whose format can grow: the entries of checkpoints, the values of properties, the bodies of definitions, evidence, the
//     histories of flows in the responses of receipts, and the columns acts and defined;
//   - texts that old rows have at any length: the cause of a job, and the expression, zone and error of a schedule.
//
// None of them is in a key or an index.
const (
	idBytes = countersign.MaxIdentityBytes

	// wordBytes is for one of a few constants, such as an outcome. It has room for new ones.
	wordBytes = 32

	definitionKindBytes = max(len(eventlog.EventTypeDefinition), len(eventlog.ConstraintDefinition))
	listedBytes         = max(len(ack.EffectIndeterminate), len(ack.EffectConfirmed), len(ack.TerminalFailure))

	tagBytes  = idBytes + len("\x00") + idBytes
	tagsBytes = eventlog.MaxTags*(tagBytes+len("\x00")) - len("\x00")

	// sealBytes is what encryption adds besides the subject, which counts towards the size of an event: a mark, the subject's length,
	// the key's id, a nonce, and the tag of AES-GCM.
	sealBytes    = 1 + binary.MaxVarintLen16 + 8 + 12 + 16
	contentBytes = eventlog.MaxEventBytes + sealBytes

	// reasonsBytes is for a list in JSON, where each byte can need an escape.
	reasonsBytes = receipt.MaxReasonsBytes*len(`\u0000`) + receipt.MaxReasons*len(`"",`) + len("[]") - len(",")

	// The subject with the most names is a partition, which has five. Each of their bytes can need an escape.
	subjectBytes = len(countersign.PartitionSubject) + 5*(len("/")+idBytes*len("%00"))

	actSubjectBytes = max(audit.MaxReasonBytes, subjectBytes)
	actReasonBytes  = max(audit.MaxReasonBytes, ack.MaxReasonBytes, durable.MaxReasonBytes, eventlog.MaxErrorBytes, occurrence.MaxErrorBytes, relay.MaxErrorBytes)
)

var (
	// These leave room for the rest of an id: that of a tick, and the name of an observer.
	scheduleIDBytes = idBytes - len(occurrence.Schedule{}.Tick(time.Time{}).IdempotencyID)
	projectionBytes = idBytes - len(projection.Key("").Name)

	// The longest name of a property is that of a namespace which is being dropped: see erasure.NamespaceProperty.
	propertyBytes = len("erasure/namespace/"+strconv.Itoa(idBytes)) + 2*(len("/")+idBytes)
)
