package erasure

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/ops/internal/record"
)

// A standing says what the walk does with a record. Several ways can lead to one, and the highest standing counts.
type standing int

const (
	unvisited standing = iota
	spared             // it is somebody else's, and the walk ends there
	listed             // an operator decides about it, and about all below it
	taken
)

// A verdict is a standing, and the sentence that explains it.
type verdict struct {
	standing standing
	why      string
}

// judge decides about a record that the walk has reached from above, which is nil for a root.
func (p *planner) judge(ctx context.Context, n, above *node) (verdict, error) {
	switch {
	case p.isOwn(n):
		return verdict{taken, whyLinked(n, above)}, nil
	case above != nil:
		return p.judgeBelow(n, above), nil
	case !p.hasID(n):
		return verdict{spared, "The id is only a part of its name."}, nil
	case p.isOfOtherTenant(n):
		return verdict{spared, whyOtherTenant}, nil
	case n.hasCommonID:
		return verdict{listed, "It has the id, but only in its name within an owner that has another id."}, nil
	}
	return p.judgeWithoutTenant(ctx, n)
}

func (p *planner) isID(m match) bool { return m == wholeMatch || m == partMatch && !p.query.WholeID }

func (p *planner) hasID(n *node) bool { return p.isID(n.match) || n.isFresh }

func (p *planner) isOfOtherTenant(n *node) bool {
	return p.query.Tenant != "" && n.tenant != "" && n.tenant != p.query.Tenant
}

// isOwn reports whether a record is the person's by itself, so that each search takes it.
func (p *planner) isOwn(n *node) bool {
	return p.hasID(n) && !n.hasCommonID && (p.query.Tenant == "" || n.tenant == p.query.Tenant)
}

// hasCommonID reports whether a subject is the effect of an owner that lacks the id. The effect's own id is unique only within that
// owner, and is often a word or a number that all owners use.
func (p *planner) hasCommonID(subject countersign.Subject) bool {
	if !strings.HasPrefix(string(subject), countersign.EffectSubject+"/") {
		return false
	}
	_, names, err := subject.Parse()
	return err == nil && !reserved.IsOwner(names[0]) && !p.isID(matchOf(names[:1], p.query.ID))
}

// judgeBelow decides about a record that only a link makes the person's.
func (p *planner) judgeBelow(n, above *node) verdict {
	link := whyLinked(n, above)
	switch {
	case above.lacksTenant && n.tenant == p.query.Tenant: // the one has the id, and the other the tenant
		return verdict{taken, link}
	case above.isKept:
		return verdict{spared, link + " An operator has said that that one is somebody else's."}
	case above.lacksTenant && p.isOfOtherTenant(n) && namesTenant(n.tenant):
		return verdict{spared, whyOtherTenant}
	case above.includes(n) || above.standing == listed:
		return verdict{above.standing, link}
	case p.isOfOtherTenant(n):
		return verdict{listed, link + " But it belongs to another tenant."}
	case p.hasID(n):
	case above.isShared():
		return verdict{listed, link + " But that has a unique key, and so can have worked for others too."}
	case (n.job != nil || n.newJob != nil) && n.match == noMatch && hasOtherID(n.names, p.query.ID):
		return verdict{listed, link + " But it is named after another id of the same form."}
	}
	return verdict{taken, link}
}

// namesTenant reports whether a namespace says whose a record is. The default one has the work of everybody who names none.
func namesTenant(namespace string) bool {
	return namespace != "" && namespace != countersign.DefaultScope().Namespace
}

// judgeWithoutTenant decides about a record that has the id and no tenant, when the erasure is limited to one. A request or a delivery
// belongs to the tenant of the records that name it as their cause.
func (p *planner) judgeWithoutTenant(ctx context.Context, n *node) (verdict, error) {
	if err := p.expand(ctx, n); err != nil {
		return verdict{}, err
	}
	own, other := p.findWitnesses(n)
	if cause := p.nodes[n.cause]; cause != nil && p.hasID(cause) { // if that is the tenant's, it takes this message
		if own, other := p.findWitnesses(cause); own == nil && other != nil {
			return verdict{spared, fmt.Sprintf("It was caused by %s, which has only worked for another tenant.", cause.subject)}, nil
		}
	}
	switch {
	case own != nil && other == nil:
		own.witnessOf = n
		return verdict{taken, fmt.Sprintf("It has the id, and has caused %s of this tenant.", own.subject)}, nil
	case own == nil && other != nil:
		return verdict{spared, fmt.Sprintf("It has caused %s of another tenant, and nothing of this one.", other.subject)}, nil
	case own != nil && p.isFoundAfterErasure(n): // without this one, a search would take n for the other tenant's
		own.witnessOf = n
	}
	n.lacksTenant = true
	return verdict{listed, "It has the id, but nothing says that it belongs to this tenant alone."}, nil
}

// findWitnesses returns a record of the query's tenant that n has caused, and one of another tenant. Each can be nil.
func (p *planner) findWitnesses(n *node) (own, other *node) {
	if !n.servesOneTenant() {
		return nil, nil
	}
	for _, below := range p.below[n.subject] {
		switch {
		case below.tenant == p.query.Tenant:
			own = below
		case namesTenant(below.tenant):
			other = below
		}
	}
	return own, other
}

// servesOneTenant reports whether all that a record has caused is the work of one request, or of one observer. An owner can have served
// any tenants in its life, and a cause that the application has named is the same text for namesakes.
func (n *node) servesOneTenant() bool {
	kind, _, err := n.subject.Parse()
	return err == nil && (kind == countersign.MessageSubject || kind == countersign.DeliverySubject || kind == countersign.PartitionSubject)
}

// postponeWitnesses moves each witness behind the record whose tenant it shows. Its erasure deletes its cause, and after a crash a
// search could then only list that record. The record keeps its id, so the witness is still found.
func (p *planner) postponeWitnesses() {
	for _, n := range slices.Clone(p.order) {
		if n.witnessOf == nil {
			continue
		}
		p.removeFromOrder(n)
		p.order = slices.Insert(p.order, slices.Index(p.order, n.witnessOf)+1, n)
	}
}

// holdBackWitness keeps a witness while a later search needs it to take or to list a record.
func (n *node) holdBackWitness() {
	if n.witnessOf.lacksTenant {
		if undecided := n.witnessOf.findListed(map[*node]bool{}); undecided != nil {
			n.holdBack("It stays until you have decided about %s, because it shows that this one may belong to the tenant.", undecided)
		}
		return
	}
	if stays := n.witnessOf.findStayingWithoutTenant(map[*node]bool{}); stays != nil {
		n.holdBack("It stays until %s is erased, because it shows that this one belongs to the tenant.", stays)
	}
}

// findListed returns the record or one below it that waits for a decision, or nil.
func (n *node) findListed(visited map[*node]bool) *node {
	if n.isListed {
		return n
	}
	if visited[n] {
		return nil
	}
	visited[n] = true
	for _, below := range n.children {
		if undecided := below.findListed(visited); undecided != nil {
			return undecided
		}
	}
	return nil
}

// findStayingWithoutTenant returns the record or one below it that has no tenant and must stay, or nil.
func (n *node) findStayingWithoutTenant(visited map[*node]bool) *node {
	if n.tenant != "" || visited[n] {
		return nil
	}
	visited[n] = true
	for _, below := range n.children {
		if staying := below.findStayingWithoutTenant(visited); staying != nil {
			return staying
		}
	}
	if n.needsErasure() && n.obstacle != "" {
		return n
	}
	return nil
}

func whyLinked(n, above *node) string {
	switch {
	case n.match == wholeMatch:
		return "It has the id."
	case n.match == partMatch:
		return "The id is a part of its name."
	case above == nil:
		return "It has run during the erasure."
	case above.includes(n):
		return fmt.Sprintf("It belongs to %s.", above.subject)
	case n.cause == "":
		return fmt.Sprintf("It is named after %s.", above.subject)
	}
	return fmt.Sprintf("It was caused by %s.", above.subject)
}

// isShared reports whether a job was only caused by the id, and has a unique key. Requests of others with that key are merged into it.
func (n *node) isShared() bool { return n.job != nil && n.match == noMatch && n.job.UniqueKey != "" }

// protectShared keeps the erasure from ending a job that others may be waiting for.
func (n *node) protectShared() {
	if n.isShared() && !record.HasEnded(n.job.Occurrence) && n.obstacle == "" {
		n.obstacle = obstacleShared
	}
}
