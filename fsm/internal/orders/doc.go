// Package orders is the part of the lock table that lets several nodes act together, or not at all. Like the whole
// table, it is a pure function of the log.
//
// A [Book] has the open orders and the latest closed ones. A [Txn] applies the rules for one command, and reaches the
// holds and the nodes only through [Table]. An order may end its hold, and that ends the hold's other orders. These calls are
// direct, because a list of later effects would change the order of events.
//
// # Orders
//
// An [schema.Order] asks nodes to do something on their hosts, such as to freeze processes. Either all
// nodes do it, or none. [schema.Order.Spec] contains the instructions, which are opaque to the table. The
// table keeps the state of the order, which only moves forward. First the nodes prepare. When every
// node has reported that it is ready, all are told to freeze. When all have reported that they are
// frozen, the order is frozen. When the order ends, all nodes are told to undo it. When all have
// done that, the order is closed. A report changes nothing if it is repeated, or if a newer report
// of the same node has arrived before it.
//
// An order ends as soon as one of these things happens, and keeps that reason ([schema.OrderReason]):
//
//   - A user thaws it, or its deadline passes.
//   - Its requester has gone ([schema.OrderEnd]).
//   - One of its nodes fails, or has thawed by itself.
//   - One of its nodes is disconnected, gone, removed, or replaced by a node of the same name.
//   - The requester's node is disconnected or gone, if the order was started with Attached.
//   - The hold that the order belongs to has ended.
//
// Nothing is frozen before all nodes are ready, so an order that ends before that has frozen
// nothing. A node's share of an order is called a part. The table treats a part as possibly frozen
// until the node reports the thaw or is gone. Nothing stays frozen on a node that is gone: if
// lockerd ends or hangs, a separate guard process on its host does the thaw.
//
// The nodes have 60 s to get ready. When all are ready, the order's Timeout starts. The nodes must
// then freeze within the time [schema.OrderOpen].Within, by default 60 s. With ReleaseLock, the order's hold
// is released when the order is closed, and not before. The table remembers the last 100 closed
// orders, or fewer if these have more than 8,192 parts together. It keeps them for operators to
// inspect, and so that a repeated [schema.OrderOpen] does not open a second order.
package orders
