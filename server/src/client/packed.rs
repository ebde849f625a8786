//! Compact storage for deferred commands. The commands share one allocation, and no command takes
//! more space than it did on the wire.

/// The size of an encoded count or length.
const LENGTH_BYTES: usize = size_of::<u32>();

/// A list of commands. Each is stored as its argument count, followed by the length and the bytes
/// of each argument.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct PackedCommands {
    bytes: Vec<u8>,
}

impl PackedCommands {
    /// Creates a list with one command.
    pub(crate) fn from_argv(argv: &[&[u8]]) -> Self {
        let mut packed = Self::default();
        packed.push(argv);
        packed
    }

    /// Returns the number of bytes that `push` adds for this command.
    pub(crate) fn encoded_len(argv: &[&[u8]]) -> usize {
        LENGTH_BYTES + argv.iter().map(|argument| LENGTH_BYTES + argument.len()).sum::<usize>()
    }

    /// Appends a command. The size of a request is limited to less than 4 GiB.
    pub(crate) fn push(&mut self, argv: &[&[u8]]) {
        self.bytes.reserve(Self::encoded_len(argv));
        self.bytes.extend_from_slice(&(argv.len() as u32).to_le_bytes());
        for argument in argv {
            self.bytes.extend_from_slice(&(argument.len() as u32).to_le_bytes());
            self.bytes.extend_from_slice(argument);
        }
    }

    /// Returns the encoded size of all commands.
    pub(crate) const fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the arguments of each command, in order.
    pub(crate) fn commands(&self) -> impl Iterator<Item = Vec<&[u8]>> {
        let mut rest = &self.bytes[..];
        std::iter::from_fn(move || {
            let count = take_length(&mut rest)?;
            let mut argv = Vec::with_capacity(count);
            for _ in 0..count {
                let length = take_length(&mut rest)?;
                argv.push(rest.split_off(..length)?);
            }
            Some(argv)
        })
    }

    /// Returns the arguments of the first command. Panics if the list is empty.
    pub(crate) fn first(&self) -> Vec<&[u8]> {
        self.commands().next().expect("the command list is not empty")
    }
}

fn take_length(bytes: &mut &[u8]) -> Option<usize> {
    let (length, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(u32::from_le_bytes(*length) as usize)
}
