//! Compiles a parsed pattern to the matcher's instructions.

use std::sync::Arc;

use regex_automata::util::look::Look;

use crate::COMPILED_BYTES_MAX;
use crate::tree::{Isolated, Node, Set, Tree};

/// The slots of a group: where its current attempt began, and both ends of its last match.
const SLOTS_PER_GROUP: usize = 3;

/// An instruction. The next one follows unless it says otherwise.
#[derive(Debug)]
pub(crate) enum Op {
    /// Consumes as many characters of a set as it can, and gives them back one by one.
    Run {
        set: Arc<Set>,
        min: usize,
        max: usize,
    },
    Look(Look),
    /// Continues at the first instruction, and if that fails, at the second.
    Split(usize, usize),
    Jump(usize),
    /// Stores the position in a slot.
    Save(usize),
    /// Ends the group that has this first slot.
    Close(usize),
    /// Returns to the head of a loop, unless the position is still the one in the slot.
    EndIteration {
        slot: usize,
        head: usize,
    },
    Backreference {
        slot: usize,
        ignores_case: bool,
    },
    IfGroup {
        slot: usize,
        otherwise: usize,
    },
    /// Matches the instructions from here to their [`Op::Accept`], and continues at `next`.
    Isolated {
        kind: Isolated,
        next: usize,
    },
    Accept,
}

#[derive(Debug, Default)]
pub(crate) struct Program {
    pub(crate) ops: Vec<Op>,
    /// For each instruction that makes a choice whose failure depends only on the position, its row in the matcher's
    /// table of failures.
    pub(crate) rows: Vec<Option<usize>>,
    pub(crate) row_count: usize,
    pub(crate) slot_count: usize,
    pub(crate) size_bytes: usize,
}

/// Where a node is compiled.
#[derive(Clone, Copy, Default)]
struct Context {
    is_backward: bool,
    is_isolated: bool,
    /// Whether a failure also depends on the slots.
    reads_slots: bool,
}

impl Program {
    /// Returns `None` if the pattern is too large.
    pub(crate) fn compile(tree: &Tree) -> Option<Self> {
        let slot_count = SLOTS_PER_GROUP * tree.last_group;
        let program = Self { slot_count, size_bytes: tree.size_bytes, ..Self::default() };
        let mut compiler = Compiler { program, last_group: tree.last_group };
        compiler.node(&tree.root, Context { reads_slots: 0 < tree.last_group, ..Context::default() })?;
        compiler.push(Op::Accept);
        Some(compiler.program)
    }
}

struct Compiler {
    program: Program,
    last_group: usize,
}

const fn first_slot(group: usize) -> usize {
    SLOTS_PER_GROUP * (group - 1)
}

impl Compiler {
    /// The index of the next instruction.
    const fn here(&self) -> usize {
        self.program.ops.len()
    }

    fn push(&mut self, op: Op) -> usize {
        self.program.size_bytes += size_of::<Op>() + size_of::<Option<usize>>();
        self.program.ops.push(op);
        self.program.rows.push(None);
        self.here() - 1
    }

    /// Adds an instruction that is replaced once its targets are known.
    fn reserve(&mut self) -> usize {
        self.push(Op::Accept)
    }

    fn set_choice(&mut self, pc: usize, op: Op, context: Context) {
        self.program.ops[pc] = op;
        if !context.reads_slots {
            self.program.rows[pc] = Some(self.program.row_count);
            self.program.row_count += 1;
        }
    }

    fn node(&mut self, node: &Node, context: Context) -> Option<()> {
        // This also bounds the repetitions of a node without instructions.
        self.program.size_bytes += size_of::<usize>();
        if COMPILED_BYTES_MAX < self.program.size_bytes {
            return None;
        }
        match node {
            Node::Char(set) => _ = self.push(Op::Run { set: Arc::clone(set), min: 1, max: 1 }),
            Node::Look(look) => _ = self.push(Op::Look(*look)),
            Node::Sequence(nodes) if context.is_backward => {
                nodes.iter().rev().try_for_each(|node| self.node(node, context))?;
            }
            Node::Sequence(nodes) => nodes.iter().try_for_each(|node| self.node(node, context))?,
            Node::Choice(nodes) => self.choice(nodes, context)?,
            Node::Repeat { node, min, max, is_greedy } => {
                self.repeat(node, (*min, *max), *is_greedy, context)?;
            }
            Node::Group(group, node) if self.last_group < *group => self.node(node, context)?,
            Node::Group(group, node) => {
                self.push(Op::Save(first_slot(*group)));
                self.node(node, context)?;
                self.push(Op::Close(first_slot(*group)));
            }
            Node::Backreference { group, ignores_case } => {
                self.push(Op::Backreference { slot: first_slot(*group), ignores_case: *ignores_case });
            }
            Node::IfGroup(group, branches) => {
                let test = self.reserve();
                self.node(&branches[0], context)?;
                let jump = self.reserve();
                self.node(&branches[1], context)?;
                self.program.ops[test] = Op::IfGroup { slot: first_slot(*group), otherwise: jump + 1 };
                self.jump_here(jump);
            }
            Node::Isolated(kind, node) => {
                let start = self.reserve();
                let is_backward = kind.is_backward(context.is_backward);
                self.node(node, Context { is_backward, is_isolated: true, ..context })?;
                let next = self.push(Op::Accept) + 1;
                self.program.ops[start] = Op::Isolated { kind: *kind, next };
            }
        }
        Some(())
    }

    fn jump_here(&mut self, pc: usize) {
        let target = self.here();
        self.program.ops[pc] = Op::Jump(target);
    }

    fn choice(&mut self, nodes: &[Node], context: Context) -> Option<()> {
        let (last, others) = nodes.split_last()?;
        let mut jumps = Vec::new();
        for node in others {
            let split = self.reserve();
            self.node(node, context)?;
            let jump = self.reserve();
            self.set_choice(split, Op::Split(split + 1, jump + 1), context);
            jumps.push(jump);
        }
        self.node(last, context)?;
        for jump in jumps {
            self.jump_here(jump);
        }
        Some(())
    }

    fn repeat(
        &mut self,
        node: &Node,
        (min, max): (usize, usize),
        is_greedy: bool,
        context: Context,
    ) -> Option<()> {
        if let Node::Group(group, inner) = node
            && self.last_group < *group
        {
            return self.repeat(inner, (min, max), is_greedy, context);
        }
        // Repeating `x*` changes nothing, but each further level would multiply the steps.
        if is_greedy
            && 0 < max
            && matches!(node, Node::Repeat { min: 0, max: usize::MAX, is_greedy: true, .. })
            && !context.reads_slots
        {
            return self.node(node, context);
        }
        if is_greedy && let Node::Char(set) = node {
            let run = self.reserve();
            self.set_choice(run, Op::Run { set: Arc::clone(set), min, max }, context);
            return Some(());
        }
        (0..min).try_for_each(|_| self.node(node, context))?;
        let mut splits = Vec::new();
        if max == usize::MAX {
            let head = self.reserve();
            self.iteration(node, head, context)?;
            splits.push(head);
        } else {
            for _ in min..max {
                splits.push(self.reserve());
                self.node(node, context)?;
            }
        }
        let exit = self.here();
        for split in splits {
            let op = if is_greedy { Op::Split(split + 1, exit) } else { Op::Split(exit, split + 1) };
            self.set_choice(split, op, context);
        }
        Some(())
    }

    /// The body of a loop without a limit. As in Java, an empty iteration is the last one.
    fn iteration(&mut self, node: &Node, head: usize, context: Context) -> Option<()> {
        if !node.may_be_empty() {
            self.node(node, context)?;
            self.push(Op::Jump(head));
            return Some(());
        }
        let slot = self.program.slot_count;
        self.program.slot_count += 1;
        self.push(Op::Save(slot));
        // An empty iteration skips only the head, whose choices are still open. An isolated part drops those.
        self.node(node, Context { reads_slots: context.reads_slots || context.is_isolated, ..context })?;
        self.push(Op::EndIteration { slot, head });
        Some(())
    }
}
