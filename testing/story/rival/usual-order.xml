<constraints>
  <rsc_colocation id="where-it-is-promoted" rsc="service" with-rsc="copies" with-rsc-role="Promoted" score="INFINITY"/>
  <rsc_order id="after-the-promotion" first="copies" first-action="promote" then="service" then-action="start"/>
</constraints>
