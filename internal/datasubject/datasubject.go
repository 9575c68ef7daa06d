// Package datasubject labels jobs, messages and other work with the person that the work is about (its data subject)
// and with the tenant that it runs for. An erasure, which deletes a person's or a tenant's data, then finds their
// records without a search.
//
// A program names a data subject, and only the hash of that name is passed on, in a [Label]. The store writes the label
// in the same transaction as the record. A claim reads the label back, and the worker or other consumer puts it into
// the context of the user's handler. So the records that the handler creates inherit the label.
package datasubject

import (
	"cmp"
	"context"
	"strings"
	"sync/atomic"

	"github.com/countersign/countersign/internal/digest"
)

// HashDigits is the length of each hash in a [Label], in hexadecimal digits.
const HashDigits = 32

// A Label is stored with a record, and has the hashes of the person (Subject) and the tenant that the record is about.
// A request to erase that person's or tenant's data finds the record by these hashes. Each can be empty.
type Label struct {
	Subject string
	// Tenant is the hash that identifies the tenant. When the tenant's data is erased, this hash finds the tenant's
	// records that are stored elsewhere, such as jobs in a queue that all tenants share.
	Tenant string
}

// Hash returns the hash of the name of a data subject (the person that a record is about), or "" for an empty name. It
// ignores white space at both ends, which is easily pasted by accident. The hash is stored, so it must never change.
func Hash(subject string) string {
	subject = strings.TrimSpace(subject)
	if subject == "" {
		return ""
	}
	return digest.Of("countersign/data-subject/v1", subject)[:HashDigits]
}

// HashInherited returns the hash that marks a job or other work as only indirectly about a person. hash is that
// person's [Hash], and "" gives "". An example is a job whose unique key merely contains the person's name. Another is
// work that was triggered by an event about the person.
//
// A request to erase the person's data waits for such work to finish, and does not cancel it. The result is stored, so
// it must never change.
func HashInherited(hash string) string {
	if hash == "" {
		return ""
	}
	return digest.Of("countersign/event-subject/v1", hash)[:HashDigits]
}

// HashTenant returns the hash that identifies a tenant in a [Label]. A tenant is a namespace within an event store (a
// named set of namespaces). For an outbox message, which does not know its event store, pass "" as eventStore. The hash
// is stored, so it must never change.
func HashTenant(eventStore, namespace string) string {
	return digest.Of("countersign/tenant/v1", eventStore, namespace)[:HashDigits]
}

// AsCreator returns a label that means "created for l's person and tenant, but possibly used by others too". It is
// stored with a schedule, or with a stateful object such as an order. A request to erase the creator's data reports
// such a record, but does not delete it.
//
// The result's hashes are derived from l's, and differ from them. With equal hashes, older releases of the library
// would refuse to erase the creator's data. The hashes are stored, so they must never change.
func (l Label) AsCreator() Label {
	hashOf := func(hash string) string {
		if hash == "" {
			return ""
		}
		return digest.Of("countersign/creator/v1", hash)[:HashDigits]
	}
	return Label{Subject: hashOf(l.Subject), Tenant: hashOf(l.Tenant)}
}

// IsHash reports whether text is valid as a field of a [Label]: empty, or [HashDigits] lower-case hexadecimal digits.
func IsHash(text string) bool {
	return text == "" || len(text) == HashDigits && strings.Trim(text, "0123456789abcdef") == ""
}

const textPrefix = "countersign.label:"

// Text encodes the label's person hash and tenant hash as one string, or returns "" for the zero label. Labels have
// this form in the replies to claims, on the network, and in the table new_jobs.
func (l Label) Text() string {
	if l == (Label{}) {
		return ""
	}
	return textPrefix + l.Subject + "/" + l.Tenant
}

// Parse decodes a label from the string that [Label.Text] has returned. For any other text, it returns the zero label.
func Parse(text string) Label {
	hashes, hasPrefix := strings.CutPrefix(text, textPrefix)
	subject, tenant, hasBoth := strings.Cut(hashes, "/")
	if !hasPrefix || !hasBoth || !IsHash(subject) || !IsHash(tenant) {
		return Label{}
	}
	return Label{Subject: subject, Tenant: tenant}
}

// Named returns a copy of l that is about another person. subject is that person's name, and its hash becomes the
// copy's Subject. If subject is instead a whole label, encoded by [Label.Text], Named returns that label, including its
// tenant. Work that is owed to a person stays so if it names the same person again.
func (l Label) Named(subject string) Label {
	if whole := Parse(subject); whole != (Label{}) {
		return whole
	}
	if hash := Hash(subject); !l.IsOwedTo(hash) {
		l.Subject = hash
	}
	return l
}

// ForKey returns the label (the person's hash, for erasing their data) of a new job that has the unique key key. l is
// the label of the request or handler that enqueues the job. For a schedule, pass its id as key.
//
// Several people can share a job with a unique key. So the job gets l's person only if the key contains that person's
// name. Otherwise the result is the zero label. The name must be the whole key, or all that precedes or follows one "/"
// or ":" in it.
//
// A match can be a coincidence: "product/7" need not be about customer "7". So the result marks the job as only
// indirectly about the person ([HashInherited]). Erasing the person's data waits for such a job, and does not cancel
// it.
//
// The result never has a tenant. Otherwise, erasing that tenant would cancel work that the job starts for others too.
// The clients for Python and TypeScript follow the same rules.
func (l Label) ForKey(key string) Label {
	if l.Subject == "" {
		return Label{}
	}
	names := []string{key}
	for i, c := range key {
		if c == '/' || c == ':' {
			names = append(names, key[:i], key[i+1:])
		}
	}
	for _, name := range names {
		hash := Hash(name)
		if inherited := HashInherited(hash); isSameHash(hash, l.Subject) || isSameHash(inherited, l.Subject) {
			return Label{Subject: inherited}
		}
	}
	return Label{}
}

// IsDroppedBy reports whether a new job would have l's person or tenant only as its asker. A request to erase their
// data can then leave the job alone. l is the label of the request or handler that enqueues the job.
//
// This can only happen if the job has a uniqueKey, and subject, the person named in the job itself, is empty: see
// [Label.ForJob]. eventStore and namespace identify the job's queue.
func (l Label) IsDroppedBy(uniqueKey, subject, eventStore, namespace string) bool {
	if uniqueKey == "" || subject != "" {
		return false
	}
	dropsTenant := l.Tenant != "" && l.Tenant != HashTenant(eventStore, namespace)
	return dropsTenant || l.Subject != "" && l.ForKey(uniqueKey) == Label{}
}

// Key is the context key under which this package stores the current [Label] and tenant. It is a plain string, because
// a *gin.Context forwards only string keys.
const Key = "github.com/countersign/countersign/datasubject"

// A Slot lets a handler tell the library which person its job or message is about. The library puts an empty Slot into
// the handler's context, and the handler stores a [Label] there. An ordinary context value would not work, because the
// library never sees the contexts that the handler derives. The zero value is empty.
type Slot struct{ label atomic.Pointer[Label] }

// Fill stores l in the slot. The contexts that [WithSlot] has made with this slot then carry l instead of their initial
// label.
func (s *Slot) Fill(l Label) { s.label.Store(&l) }

// A labelContext is a context that says which person and tenant the current work is for. It carries a [Label], a [Slot]
// through which a running handler can replace that label, and the tenant's name, all under [Key].
type labelContext struct {
	context.Context
	label Label
	// slot is where the innermost running handler can store a replacement for label. It is nil outside of handlers.
	slot *Slot

	eventStore, namespace string // the tenant that [WithTenant] has set
	tenantHash            string // the hash of the tenant that [WithTenant] has set, or "" for no tenant

	// followsSlot says that the running handler can replace this context's label, by storing a new one in slot. It is
	// false outside of handlers, and if [With] has set a fixed label.
	followsSlot bool
	// replacesTenant says that the field tenantHash overrides the tenant in the field label. [WithTenant] sets the
	// flag, and [With] and [WithSlot] clear it.
	replacesTenant bool

	owner             *projectedOwner // see [ForOwner]; nil outside of projections
	hidesOwnersTenant bool            // [WithTenant] was called after [ForOwner]
}

// Value implements [context.Context]. It returns c itself for [Key], and asks the parent context for other keys.
func (c *labelContext) Value(key any) any {
	if key == Key {
		return c
	}
	return c.Context.Value(key)
}

func find(ctx context.Context) *labelContext {
	c, _ := ctx.Value(Key).(*labelContext)
	return c
}

// derive returns a child context of ctx that starts with a copy of ctx's label, slot and tenant, for the caller to
// change.
func derive(ctx context.Context) *labelContext {
	c := new(labelContext)
	if outer := find(ctx); outer != nil {
		*c = *outer
	}
	c.Context = ctx
	return c
}

// Of returns the label that ctx carries (the hashes of the person and the tenant that the current work is for), or the
// zero label.
func Of(ctx context.Context) Label {
	c := find(ctx)
	if c == nil {
		return Label{}
	}
	label := c.labelBeforeTenant()
	if c.replacesTenant {
		label.Tenant = c.tenantHash
	}
	return label
}

// OfHandler returns the hashes of the person and the tenant that the running handler works for. It differs from [Of] if
// the handler has a tenant, and has then called [WithTenant] for another one. Of returns the new tenant, and OfHandler
// the original one. countersign.SetDataSubject uses OfHandler to change the handler's person but keep its tenant.
func OfHandler(ctx context.Context) Label {
	label := Of(ctx)
	if c := find(ctx); c != nil {
		label.Tenant = cmp.Or(c.labelBeforeTenant().Tenant, label.Tenant)
	}
	return label
}

func (c *labelContext) labelBeforeTenant() Label {
	if c.followsSlot {
		if filled := c.slot.label.Load(); filled != nil {
			return *filled
		}
	}
	return c.label
}

// SlotOf returns the [Slot] in which the innermost running handler can store the label of its work, or nil if ctx is
// not a handler's context.
func SlotOf(ctx context.Context) *Slot {
	if c := find(ctx); c != nil {
		return c.slot
	}
	return nil
}

// With returns a context that carries the label l. That label is fixed: it stays even if the surrounding handler later
// stores another one with [Slot.Fill].
func With(ctx context.Context, l Label) context.Context {
	c := derive(ctx)
	c.label, c.followsSlot, c.replacesTenant = l, false, false
	return c
}

// WithSlot returns a context whose label (the hashes of the person and tenant that the work is for) a handler can
// replace later. The label is l at first. After slot.Fill is called, it is the label that was passed to Fill.
func WithSlot(ctx context.Context, l Label, slot *Slot) context.Context {
	c := derive(ctx)
	c.label, c.slot, c.followsSlot, c.replacesTenant = l, slot, true, false
	return c
}

// ForHandler returns the context for one call of a handler. The context starts with the label of ctx, and has a new,
// empty [Slot], so that the handler can change its own label without changing that of ctx.
func ForHandler(ctx context.Context) context.Context { return WithSlot(ctx, Of(ctx), new(Slot)) }

// DefaultNamespace is the namespace of the default job queue, countersign.DefaultScope. It belongs to no tenant.
const DefaultNamespace = "default"

// WithTenant returns a context for work on behalf of one tenant, which eventStore and namespace identify. Jobs and
// messages that are created with the context are labelled with that tenant. An empty namespace means work for all
// tenants, and removes any tenant that ctx has. A handler can still set the person that the work is about, with
// [Slot.Fill].
func WithTenant(ctx context.Context, eventStore, namespace string) context.Context {
	c := derive(ctx)
	c.eventStore, c.namespace, c.hidesOwnersTenant = eventStore, namespace, true
	c.tenantHash, c.replacesTenant = LabelToPassOn("", eventStore, namespace).Tenant, true
	return c
}

// TenantOf returns the tenant that [WithTenant] has set in ctx, as its event store and namespace, or empty strings.
func TenantOf(ctx context.Context) (eventStore, namespace string) {
	if c := find(ctx); c != nil {
		return c.eventStore, c.namespace
	}
	return "", ""
}

// IsTenant reports whether a namespace belongs to a single tenant. The default namespace and "", which stands for the
// application-wide queue, don't, because they serve all tenants.
func IsTenant(namespace string) bool {
	return namespace != "" && namespace != DefaultNamespace
}

// LabelToPassOn returns the person and tenant hashes that new work inherits from a stored record, for example when one
// job enqueues another. stored is the record's label, encoded by [Label.Text]. eventStore and namespace say where the
// record is stored.
//
// A record in a tenant's own namespace is stored without the tenant's hash, so LabelToPassOn adds that hash. An asker
// is not passed on, because a shared job also works for others.
func LabelToPassOn(stored, eventStore, namespace string) Label {
	label := Parse(stored)
	if IsAsker(label.Subject) {
		label.Subject = ""
	}
	if IsAsker(label.Tenant) {
		label.Tenant = ""
	}
	if IsTenant(namespace) {
		label.Tenant = HashTenant(eventStore, namespace)
	}
	return label
}

// IsShared reports whether the program has explicitly set the data subject of ctx (the person that the work is about)
// to "", which means that the work serves many people. It is false if the program has set no data subject at all.
func IsShared(ctx context.Context) bool {
	c := find(ctx)
	// Skip the contexts that WithTenant has made, to find out whether the program has set a person. Those contexts set
	// only a tenant, and copy the person from their parent.
	for c != nil && c.replacesTenant {
		c = find(c.Context)
	}
	if c == nil {
		return false
	}
	isNamed := !c.followsSlot || c.slot.label.Load() != nil
	return isNamed && Of(ctx).Subject == ""
}
