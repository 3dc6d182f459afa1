"""The requests that grant access to peers, workers and callers, and that revoke it."""

from mesh.local.verbs.verb import ALWAYS, Verb

VERBS = (
    Verb(
        "token-create",
        "Create an access token.",
        arguments="grant expires_s",
        notes="`grant` (the fields of `mesh.local.grants.Grant`, of which `name` is required, and "
        "`skills` unless it is read-only), `expires_s`.",
        result='`{"token", "grant"}`, once the [token](../design/trust.md#access-tokens) is '
        "recorded. Refused as `NoIssuer`, `TooLarge`, `NoSpace` or `Unavailable`.",
        repeats=ALWAYS,
    ),
    Verb(
        "token-list",
        "List access tokens.",
        arguments="which after",
        notes="`which` (an id, a name or a token's text), `after`.",
        result='`{"tokens", "more", "unavailable"}`. Ask again with each id of `more` as `after`.',
        writes=False,
        repeats=ALWAYS,
    ),
    Verb(
        "token-revoke",
        "Revoke tokens.",
        arguments="ids",
        notes="`ids`, at most 200.",
        result="The state of each token afterwards, by id. Repeat it after a refusal, because it "
        "may have changed the tokens of some partitions.",
        repeats=ALWAYS,
    ),
    Verb(
        "token-resume",
        "Make suspended tokens valid again.",
        arguments="ids",
        notes="`ids`, at most 200.",
        result="As for `token-revoke`.",
        repeats=ALWAYS,
    ),
    Verb(
        "invite",
        "Record an invitation for a peer.",
        arguments="key valid_s roles hosting_limit",
        notes="`key` (64 hexadecimal digits), `valid_s`, `roles`, `hosting_limit` (the entries of "
        "a [hosting limit](../design/trust.md#peers-with-fewer-rights)).",
        result='`{"doors", "door_key", "not_after"}`, once the '
        "[invitation](../design/trust.md#invitations) is on disk.",
        repeats=ALWAYS,
    ),
    Verb(
        "invite-workers",
        "Create a worker token.",
        arguments="name key valid_s hosting_limit grant",
        notes="`name`, `key` (the 32 bytes of a public key), `valid_s`, `hosting_limit` "
        "(required, and empty for no limit), and the `grant` of a restricted token.",
        result='`{"proof", "id", "not_after", "doors"}`, once the [worker '
        "token](../contribute/handshakes.md#worker-tokens) is registered. Without `key`, "
        '`{"token", "grant"}`.',
        repeats=ALWAYS,
    ),
    Verb(
        "appoint",
        "Make a peer an elector or an issuer.",
        arguments="invitation peer elector issuer root_key valid_s",
        notes="`invitation` (its key) or `peer` (an id), `elector`, `issuer`, `root_key` (an "
        "absolute path, by default the folder's), `valid_s`.",
        result="`{}`, once the promise of this [appointment](../design/trust.md#appointments) is "
        "on disk.",
        repeats=ALWAYS,
    ),
    Verb(
        "appointments",
        "List the issuers, and the appointments that wait.",
        result='`{"issuers": [id], "pending": [{"id", "name", "why"}]}`: the peers that are known '
        "to be issuers, and the appointments that have to wait.",
        writes=False,
        repeats=ALWAYS,
    ),
    Verb(
        "trust",
        "Show what this peer trusts.",
        result="This peer's credential, and the roots (with `successions`), issuers and "
        "revocations that it knows.",
        writes=False,
        repeats=ALWAYS,
    ),
    Verb(
        "keys",
        "Show where the keys of the mesh live.",
        result='`{"peers", "issuers", "reports"}`: this peer\'s '
        "[register](../design/trust.md#where-the-keys-live), with the `state` of each peer, which "
        "is alive, away, gone or revoked. `reports` is always true.",
        writes=False,
        repeats=ALWAYS,
    ),
    Verb(
        "reissue",
        "Give members credentials by this peer's issuer.",
        arguments="peers excused timeout_s",
        notes="`peers` (ids), `excused`, the ids of members that need not learn of it, and "
        "`timeout_s`.",
        result='`{"not_renewed", "unaware"}`: the ids of the peers that show another issuer\'s '
        "credential, and of the live members that have not confirmed the new records. Both are "
        "empty unless the time has run out. Refused as `NotAnIssuer` or `NotRenewed`.",
        repeats=ALWAYS,
    ),
    Verb(
        "proclaim",
        "Store and spread a signed statement.",
        arguments="statement",
        notes="`statement` (bytes), a signed [statement](../design/trust.md).",
        result='`{"new"}`, once it is on disk. Refused as `NotAuthorised` if its signer may not '
        "sign it, or if it is new and its signer is a revoked issuer.",
        repeats=ALWAYS,
    ),
    Verb(
        "revocation",
        "Find the majorities that a revocation would cost.",
        arguments="statement renewed others",
        notes="`statement` (bytes), `renewed`, the ids of the peers that have new credentials, and "
        "`others`, further revocations that are made with it.",
        result='`{"blocked", "partitions"}`: the reason against it, or `""`, and the partitions '
        "that would have no majority.",
        writes=False,
        repeats=ALWAYS,
    ),
    Verb(
        "revocation.confirm",
        "Wait until another member has a revocation.",
        arguments="statement renewed others",
        notes="`statement` (bytes), a revocation that this peer has stored.",
        result='`{"confirmed_by", "alone"}`, once another member has '
        "[confirmed](../design/trust.md#revocation) it, or after 5 s. `confirmed_by` has those "
        "members' names. If the peer knows no other member, `alone` is true and it answers at "
        "once.",
        writes=False,
        repeats=ALWAYS,
    ),
    Verb(
        "renew",
        "Renew this peer's credential.",
        arguments="roles hosting_limit",
        notes="`roles` to add, a `hosting_limit` to set.",
        result='`{"serial", "ends", "by", "roles", "hosting_limit"}`. Without arguments, the peer '
        "first checks whether there is a newer credential in its folder. For the role "
        "`no-replicas`, it first moves its replicas away.",
        repeats=ALWAYS,
    ),
)
