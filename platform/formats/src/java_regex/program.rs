//! Compiles the tree of a pattern to instructions for a backtracking search.

use super::classes::CharSet;
use super::syntax::{Anchor, CaseFolding, RegexAst, RegexNode};

/// The most instructions of a pattern. A count such as `{100}` repeats those of its operand.
const INSTRUCTIONS_MAX: usize = 50_000;

/// The instruction's row in the matcher's table of tried positions. It is `None` if the outcome depends on more than
/// the position.
pub(crate) type MemoRow = Option<usize>;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Instruction {
    /// Consumes one character of a set.
    Set(usize),
    /// Greedily consumes characters of a set, and gives them back one by one when backtracking.
    Star(usize, MemoRow),
    Anchor(Anchor),
    /// Continues at the first instruction, and at the second if that fails.
    Split(usize, usize, MemoRow),
    Jump(usize),
    /// Saves the current position in a slot.
    Mark(usize),
    /// Ends a group, which began at the position in a slot.
    Close {
        group: usize,
        mark: usize,
    },
    /// Leaves a loop if its last iteration, which began at the position in a slot, consumed nothing.
    LeaveIfEmpty {
        mark: usize,
        to: usize,
    },
    Reference(usize, CaseFolding),
    /// The body of `Atomic`, `Ahead` and `Behind` follows the instruction and ends with a `Match`. `next` is the
    /// instruction after that `Match`.
    Atomic {
        next: usize,
    },
    Ahead {
        is_positive: bool,
        next: usize,
    },
    Behind {
        is_positive: bool,
        lengths: (usize, usize),
        next: usize,
    },
    Match,
}

#[derive(Debug)]
pub(crate) struct Program {
    pub instructions: Vec<Instruction>,
    pub sets: Vec<CharSet>,
    /// The name of each group. Group 0 is the whole match.
    pub groups: Vec<Option<String>>,
    /// Two for the bounds of each group, then the marks.
    pub slots: usize,
    pub memos: usize,
}

impl Program {
    /// # Errors
    /// If it would be too long.
    pub(crate) fn new(tree: RegexAst) -> Result<Program, String> {
        let mut program = Program {
            instructions: Vec::new(),
            slots: 2 * tree.groups.len(),
            memos: 0,
            sets: tree.sets,
            groups: tree.groups,
        };
        program.add(&tree.root, !tree.has_references)?;
        program.instructions.push(Instruction::Match);
        program.instructions.shrink_to_fit();
        Ok(program)
    }

    /// Adds a placeholder for an instruction whose target is not known yet.
    fn reserve(&mut self) -> Result<usize, String> {
        if self.instructions.len() >= INSTRUCTIONS_MAX {
            return Err(format!(
                "with its repetitions, it has more than {INSTRUCTIONS_MAX} parts"
            ));
        }
        self.instructions.push(Instruction::Match);
        Ok(self.instructions.len() - 1)
    }

    fn push(&mut self, instruction: Instruction) -> Result<(), String> {
        let at = self.reserve()?;
        self.instructions[at] = instruction;
        Ok(())
    }

    fn memo(&mut self, memoize: bool) -> MemoRow {
        self.memos += usize::from(memoize);
        memoize.then(|| self.memos - 1)
    }

    fn mark(&mut self) -> Result<usize, String> {
        self.push(Instruction::Mark(self.slots))?;
        self.slots += 1;
        Ok(self.slots - 1)
    }

    fn add(&mut self, node: &RegexNode, memoize: bool) -> Result<(), String> {
        match node {
            RegexNode::Set(set) => self.push(Instruction::Set(*set)),
            RegexNode::Anchor(anchor) => self.push(Instruction::Anchor(*anchor)),
            RegexNode::Reference(group, case) => self.push(Instruction::Reference(*group, *case)),
            // Emit an instruction even for an empty sequence, so that repeating it counts towards the limit.
            RegexNode::Sequence(all) if all.is_empty() => {
                self.push(Instruction::Jump(self.instructions.len() + 1))
            }
            RegexNode::Sequence(all) => all.iter().try_for_each(|one| self.add(one, memoize)),
            RegexNode::Choice(all) => self.choice(all, memoize),
            RegexNode::Group(group, inner) => {
                let mark = self.mark()?;
                self.add(inner, memoize)?;
                self.push(Instruction::Close { group: *group, mark })
            }
            RegexNode::Atomic(inner) | RegexNode::Look { inner, .. } => {
                let at = self.reserve()?;
                self.add(inner, false)?;
                self.push(Instruction::Match)?;
                let next = self.instructions.len();
                self.instructions[at] = match *node {
                    RegexNode::Look {
                        is_behind: false,
                        is_positive,
                        ..
                    } => Instruction::Ahead { is_positive, next },
                    RegexNode::Look { is_positive, .. } => Instruction::Behind {
                        is_positive,
                        lengths: inner.lengths(),
                        next,
                    },
                    _ => Instruction::Atomic { next },
                };
                Ok(())
            }
            RegexNode::Repeat {
                least,
                most,
                is_greedy,
                inner,
            } => self.repeat(inner, (*least, *most), *is_greedy, memoize),
        }
    }

    fn choice(&mut self, all: &[RegexNode], memoize: bool) -> Result<(), String> {
        let Some((last, others)) = all.split_last() else {
            return Ok(());
        };
        let mut jumps = Vec::new();
        for (number, one) in others.iter().enumerate() {
            let (split, memo) = (self.reserve()?, self.memo(memoize && number == 0));
            self.add(one, memoize)?;
            jumps.push(self.reserve()?);
            self.instructions[split] = Instruction::Split(split + 1, self.instructions.len(), memo);
        }
        self.add(last, memoize)?;
        for jump in jumps {
            self.instructions[jump] = Instruction::Jump(self.instructions.len());
        }
        Ok(())
    }

    fn repeat(
        &mut self,
        inner: &RegexNode,
        (least, most): (usize, Option<usize>),
        is_greedy: bool,
        memoize: bool,
    ) -> Result<(), String> {
        if let (RegexNode::Set(set), None, true) = (inner, most, is_greedy) {
            (0..least).try_for_each(|_| self.push(Instruction::Set(*set)))?;
            let memo = self.memo(memoize);
            return self.push(Instruction::Star(*set, memo));
        }
        let rounds = most.unwrap_or(least + 1);
        let may_be_empty = most != Some(1) && inner.lengths().0 == 0;
        let (mut splits, mut leaves) = (Vec::new(), Vec::new());
        for round in 0..rounds {
            if round >= least {
                splits.push((self.reserve()?, self.memo(memoize)));
            }
            let mark = may_be_empty.then(|| self.mark()).transpose()?;
            // In an iteration that may be empty, the outcome depends on where the iteration began, so it cannot be
            // memoized.
            self.add(inner, memoize && !may_be_empty)?;
            if let Some(mark) = mark {
                leaves.push((self.reserve()?, mark));
            }
        }
        match splits.last() {
            Some(&(split, _)) if most.is_none() => self.push(Instruction::Jump(split))?,
            _ => self.push(Instruction::Jump(self.instructions.len() + 1))?,
        }
        let to = self.instructions.len();
        for (split, memo) in splits {
            let (first, second) = if is_greedy {
                (split + 1, to)
            } else {
                (to, split + 1)
            };
            self.instructions[split] = Instruction::Split(first, second, memo);
        }
        for (leave, mark) in leaves {
            self.instructions[leave] = Instruction::LeaveIfEmpty { mark, to };
        }
        Ok(())
    }
}
